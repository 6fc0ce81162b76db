/** The latest value of each field of a device, with its unit and age. */

import { encodeSegment, requestWithTimeout } from '../../api/client';
import { useDeviceCharts } from '../../api/device-charts';
import { usePoll } from '../../api/hooks';
import { isObject } from '../../api/json';
import type { ChartView, Device, Page, Telemetry } from '../../api/types';
import { plural } from '../../format';
import { to } from '../../route';
import type { Tone } from '../../ui/basics';
import { Empty, ErrorMessage, Panel, RelativeTime } from '../../ui/basics';
import { Omissions } from '../../ui/chart';
import { leaves, pick } from '../../ui/device-filter';
import { emptyText } from '../../ui/table';

interface Reading {
  path: string;
  title: string;
  value?: string;
  unit?: string | null;
  at?: string | null;
}

const POLL_MS = 10_000;
/** The latest messages that are searched for values that have no chart. */
const MESSAGES = 20;
const STATES_MAX = 12;
/** Enough digits for a meter reading or a position. */
const VALUE = new Intl.NumberFormat('en', { maximumFractionDigits: 2, maximumSignificantDigits: 7, roundingPriority: 'morePrecision' });

async function loadLatest(signal: AbortSignal, id: string) {
  const path = `/api/v1/devices/${encodeSegment(id)}`;
  const { last_seq } = (await requestWithTimeout<Device>({ path }, signal)).body.telemetry;
  return requestWithTimeout<Page<Telemetry>>({ path: `${path}/telemetry`, query: { after_seq: Math.max(0, last_seq - MESSAGES), limit: MESSAGES } }, signal);
}

/** `tones` marks the fields that an open alarm reports. */
export function LatestReadings({ device, from, tones }: { device: Device; from: string; tones: Map<string, Tone> }) {
  const { id, telemetry } = device;
  const numbers = useDeviceCharts({ devices: [id], aggregate: 'last', points: 0 }, { from, to: '' }, POLL_MS, from === '-24h' ? POLL_MS : undefined);
  const { body, problem } = usePoll(id, loadLatest, POLL_MS);
  const states = latestStates(body?.items ?? []);
  const measured = numbers.body?.charts.flatMap((chart) => asSent(ofChart(chart), states)).map((reading) => ({ ...reading, value: reading.value && asBoolean(reading, states) })) ?? [];
  const others = numbers.isLoading ? [] : [...states.values()].filter(({ path }) => !measured.some((reading) => reading.path === path));
  const readings = [...measured, ...others.slice(0, STATES_MAX)];
  return (
    <Panel title="Latest readings" headerActions={<a href={to(['devices', id], { show: 'telemetry' })}>View messages</a>}>
      <ErrorMessage problem={numbers.problem ?? problem} />
      {readings.length === 0 && <Empty>{emptyText(numbers, telemetry.last_at ? 'The latest messages contain no readings.' : 'The device has sent no telemetry.')}</Empty>}
      <dl className="readings">
        {readings.map(({ path, title, value, unit, at }) => (
          <div key={`${path} ${title}`} className={`tone-${tones.get(path) ?? 'plain'}`}>
            <dt title={path}>{title}</dt>
            <dd className={states.has(path) && !unit ? 'text' : undefined}><strong title={value}>{value ?? '–'}</strong> {value && unit}</dd>
            <dd><small>{at ? <RelativeTime at={at} /> : 'no recent reading'}{tones.has(path) && ', in alarm'}</small></dd>
          </div>
        ))}
      </dl>
      {others.length > STATES_MAX && <Empty>The messages have {plural(others.length - STATES_MAX, 'more text value')}.</Empty>}
      <Omissions list={numbers.body && { omissions: numbers.body.omissions.filter(({ kind }) => kind === 'fields' || kind === 'lines' || numbers.isByIngestion).map(({ kind, message }) => ({ kind, message })) }} />
    </Panel>
  );
}

/** One reading for each stream or sensor that has the field. */
function ofChart({ field: { path, title, unit }, lines }: ChartView): Reading[] {
  if (lines.length === 0) return [{ path, title }];
  return lines.map(({ label, value, oldest_at }) => ({ path, title: label ? `${title} (${label})` : title, value: VALUE.format(value), unit, at: oldest_at }));
}

/** A chart takes the version `1.10` for 1.1, and skips a newer text that is no number. */
function asSent(readings: Reading[], states: Map<string, Reading>): Reading[] {
  const [only] = readings;
  const text = only && readings.length === 1 ? states.get(only.path) : undefined;
  if (!only?.at || !text?.at || Date.parse(text.at) < Date.parse(only.at)) return readings;
  return [{ ...only, value: text.value, at: text.at, unit: Number.isFinite(Number(text.value)) ? only.unit : undefined }];
}

/** A chart counts booleans as 0 and 1. */
const asBoolean = ({ path, value }: Reading, states: Map<string, Reading>) => (/^(true|false)$/.test(states.get(path)?.value ?? '') ? ({ 0: 'false', 1: 'true' }[value ?? ''] ?? value) : value);

/** The newest text and boolean values by path, such as an operating mode. */
function latestStates(messages: Telemetry[]): Map<string, Reading> {
  const states = new Map<string, Reading>();
  for (const { body, decoded, properties, device_time, enqueued_at } of messages) {
    const [values, component, at] = [decoded ?? body, properties['$.sub'] ?? properties['dt-subject'], device_time ?? enqueued_at];
    if (!isObject(values)) continue;
    const message = { body: typeof component === 'string' ? { [component]: values } : values };
    for (const path of leaves(message.body, 'body')) {
      const value = pick(message, path);
      const isOlder = Date.parse(at) < Date.parse(states.get(path)?.at ?? '');
      if (!isOlder && (typeof value === 'string' || typeof value === 'boolean')) states.set(path, { path, title: path.slice('body.'.length), value: String(value), at });
    }
  }
  return states;
}
