/** Formatting of numbers, times and durations. */

import type { Json } from './api/types';

const NUMBER = new Intl.NumberFormat('en', { maximumSignificantDigits: 4 });
const WHOLE = new Intl.NumberFormat('en', { maximumFractionDigits: 0 });

export const count = (value: number) => WHOLE.format(value);

export const number = (value: number) => (Math.abs(value) >= 10_000 ? WHOLE.format(value) : NUMBER.format(value));

const PRECISE = new Intl.NumberFormat('en', { maximumSignificantDigits: 10 });

/** For readings whose differences may be small, such as a latitude. */
export const precise = (value: number) => (Math.abs(value) >= 1e10 ? WHOLE.format(value) : PRECISE.format(value));

/** Labels of evenly spaced axis ticks, with as many decimals as the spacing has. */
export function ticks(values: number[]): string[] {
  const step = Math.abs((values[1] ?? 0) - (values[0] ?? 0));
  if (step === 0 || values.length < 2) return values.map(precise);
  // One more than the spacing's magnitude, for spacings such as 0.25.
  const maximumFractionDigits = Math.min(20, Math.max(0, 1 - Math.floor(Math.log10(step))));
  return values.map((value) => value.toLocaleString('en', { maximumFractionDigits }));
}

export function bytes(value: number): string {
  const units = ['B', 'KiB', 'MiB', 'GiB', 'TiB'];
  const at = Math.min(units.length - 1, Math.floor(Math.log2(Math.max(value, 1)) / 10));
  return `${NUMBER.format(value / 1024 ** at)} ${units[at] ?? ''}`;
}

/** Formats a duration in its largest unit, such as `3 min`. */
export function span(ms: number): string {
  const secs = Math.max(0, Math.round(ms / 1000));
  if (secs < 60) return `${secs} s`;
  if (secs < 3_600) return `${Math.floor(secs / 60)} min`;
  if (secs < 172_800) return `${Math.floor(secs / 3_600)} h`;
  return `${count(Math.floor(secs / 86_400))} days`;
}

export function ago(at: string, now = Date.now()): string {
  const past = now - Date.parse(at);
  if (past < -1_500) return `in ${span(-past)}`;
  return past < 1_500 ? 'just now' : `${span(past)} ago`;
}

/** Local date and time, to the second. */
export const dateTime = (at: string | number) => new Date(at).toLocaleString('sv-SE');

export const clock = (at: number) => new Date(at).toLocaleTimeString('sv-SE');

/** Formats any value on one line. */
export const short = (value: Json | undefined) =>
  value === undefined || value === null ? '–' : typeof value === 'string' ? value : JSON.stringify(value);

export const plural = (many: number, one: string) => `${count(many)} ${one}${many === 1 ? '' : 's'}`;

/** The API calls the token of the configuration file `config`. */
export const actorName = (name: string) => (name === 'config' ? 'Operator token' : name);
