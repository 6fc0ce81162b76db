/** The presentation and order of alarms. */

import { SEVERITIES } from '../../api/counts';
import type { Alarm } from '../../api/types';
import { short } from '../../format';
import { to } from '../../route';
import type { Tone } from '../../ui/basics';
import { quoted } from '../../ui/device-filter';

export const severityTone = (severity: string): Tone =>
  severity === 'critical' ? 'bad' : severity === 'warning' ? 'warn' : 'busy';

export const alarmState = ({ state, shadow }: Alarm) => (shadow ? `${state}, shadow mode` : state);

/** Shortens only the fraction. */
const rounded = (value: number) => Number(Math.abs(value) < 10_000 ? value.toPrecision(7) : value.toFixed(3));

export const alarmValues = ({ values }: Alarm) => Object.entries(values).map(([name, value]) => `${name.replace(/^body\./, '')} ${short(typeof value === 'number' ? rounded(value) : value)}`).join(', ');

/** `rules/new` by itself is the form for a new rule. */
export const ruleLink = (name: string) => (name.startsWith('slo@') ? to(['slos']) : to(['rules', name], { existing: name === 'new' }));

export const needsAttention = ({ state, shadow }: Alarm) => !shadow && (state === 'active' || state === 'latched');

/** By severity; within one, unacknowledged alarms first, then the newest. */
export const byUrgency = (a: Alarm, b: Alarm) =>
  SEVERITIES.indexOf(a.severity) - SEVERITIES.indexOf(b.severity) ||
  Number(needsAttention(b)) - Number(needsAttention(a)) ||
  Date.parse(b.since) - Date.parse(a.since);

const FIELD = /\bbody\b(?:\.\w+|\."[^"]+"|\[[^\]]+\])*/g;

/** The telemetry fields that the expressions read. */
export const fieldsIn = (expressions: (string | undefined)[]) => [...new Set(expressions.join(' ').match(FIELD))];

/** The model component or SenML sensor whose reading raised the alarm, if the rule's paths do not name it. */
export const componentOf = ({ values: { component } }: Alarm) => (typeof component === 'string' ? component : undefined);

/** Whether a component is that of a model, and not a SenML base name. */
export const isPart = (component: string) => /^[^:/]*[A-Za-z0-9]$/.test(component);

/** The path by which charts name a field that the component sent. */
export function inComponent(path: string, component: string): string {
  const start = `body.${quoted(component)}`;
  return path.startsWith(`${start}.`) ? path : start + path.slice('body'.length);
}
