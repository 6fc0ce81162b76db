/** The latest value of each field of a device, with its unit and age. */

import { encodeSegment, requestWithTimeout } from '../../api/client';
import { useDeviceCharts } from '../../api/device-charts';
import { usePoll } from '../../api/hooks';
import { isObject } from '../../api/json';
import type { Alarm, ChartView, Device, Json, Page, Telemetry } from '../../api/types';
import { plural } from '../../format';
import { to } from '../../route';
import { Empty, ErrorMessage, Panel, RelativeTime } from '../../ui/basics';
import { Omissions } from '../../ui/chart';
import { leaves, pick } from '../../ui/device-filter';
import { emptyText } from '../../ui/table';
import { isPart } from '../alarms/model';
import { alarmTones } from './alarm-marks';

interface Reading {
  path: string;
  title: string;
  /** The stream or sensor. */
  label?: string;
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

/** Marks the readings that have raised one of `alarms`. */
export function LatestReadings({ device, from, alarms }: { device: Device; from: string; alarms: Alarm[] }) {
  const { id, telemetry } = device;
  const numbers = useDeviceCharts({ devices: [id], aggregate: 'last', points: 0 }, { from, to: '' }, POLL_MS, from === '-24h' ? POLL_MS : undefined);
  const { body, problem } = usePoll(id, loadLatest, POLL_MS);
  const messages = body?.items ?? [];
  const states = [...latestStates(messages.filter((message) => !isNamedByStream(message))), ...streamStates(messages.filter(isNamedByStream))];
  const measured = numbers.body?.charts.flatMap((chart) => asSent(ofChart(chart), states)).map((reading) => ({ ...reading, value: reading.value && asBoolean(reading, states) })) ?? [];
  const others = numbers.isLoading ? [] : states.filter(({ path }) => !measured.some((reading) => reading.path === path));
  const toneOf = alarmTones(alarms, numbers.body?.charts ?? []);
  const readings = [...measured, ...others.slice(0, STATES_MAX)];
  return (
    <Panel title="Latest readings" headerActions={<a href={to(['devices', id], { show: 'telemetry' })}>View messages</a>}>
      <ErrorMessage problem={numbers.problem ?? problem} />
      {readings.length === 0 && <Empty>{emptyText(numbers, telemetry.last_at ? 'The latest messages contain no readings.' : 'The device has sent no telemetry.')}</Empty>}
      <dl className="readings">
        {readings.map(({ path, title, label, value, unit, at }) => (
          <div key={`${path} ${title}`} className={`tone-${toneOf(path, label) ?? 'plain'}`}>
            <dt title={path}>{title}</dt>
            <dd className={stateOf(path, states) && !unit ? 'text' : undefined}><strong title={value}>{value ?? '–'}</strong> {value && unit}</dd>
            <dd><small>{at ? <RelativeTime at={at} /> : 'no recent reading'}{toneOf(path, label) && ', in alarm'}</small></dd>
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
  return lines.map(({ label, value, oldest_at }) => ({ path, label, title: label ? `${title} (${label})` : title, value: VALUE.format(value), unit, at: oldest_at }));
}

const stateOf = (path: string, states: Reading[]) => states.find((state) => state.path === path);

/** A chart takes the version `1.10` for 1.1, and skips a newer text that is no number. */
function asSent(readings: Reading[], states: Reading[]): Reading[] {
  const [only] = readings;
  const text = only && readings.length === 1 ? stateOf(only.path, states) : undefined;
  if (!only?.at || !text?.at || Date.parse(text.at) < Date.parse(only.at)) return readings;
  return [{ ...only, value: text.value, at: text.at, unit: Number.isFinite(Number(text.value)) ? only.unit : undefined }];
}

/** A chart counts booleans as 0 and 1. */
const asBoolean = ({ path, value }: Reading, states: Reading[]) => (/^(true|false)$/.test(stateOf(path, states)?.value ?? '') ? ({ 0: 'false', 1: 'true' }[value ?? ''] ?? value) : value);

/** Every plain payload is the field `value`, so only its stream says what it measures. */
const isNamedByStream = ({ format, stream }: Telemetry) => format === 'text' && !!stream;

/** The text or boolean value in the newest message of each stream. */
function streamStates(messages: Telemetry[]): Reading[] {
  const newest = new Map(messages.map((message) => [message.stream, message]));
  return [...newest.values()].flatMap(({ stream, decoded, device_time, enqueued_at }) => {
    const [value, title] = [isObject(decoded) ? decoded.value : undefined, `value (${stream})`];
    return typeof value === 'string' || typeof value === 'boolean' ? [{ path: `body.${title}`, title, value: String(value), at: device_time ?? enqueued_at }] : [];
  });
}

/** The newest text and boolean values of each path and SenML sensor, such as an operating mode. */
function latestStates(messages: Telemetry[]): Reading[] {
  const states = new Map<string, Reading>();
  for (const { body, component, time: at } of messages.flatMap(readingsOf)) {
    if (!isObject(body)) continue;
    const label = component && !isPart(component) ? component : undefined;
    const message = { body: component && !label && !isObject(body[component]) ? { [component]: body } : body };
    // A SenML reading also has the values of other sensors under their full names.
    for (const path of leaves(message.body, 'body').filter((path) => !(component && /[:/]/.test(path)))) {
      const [value, key] = [pick(message, path), `${path} ${label}`];
      const isOlder = Date.parse(at) < Date.parse(states.get(key)?.at ?? '');
      if (!isOlder && (typeof value === 'string' || typeof value === 'boolean')) states.set(key, { path, label, title: path.slice('body.'.length), value: String(value), at });
    }
  }
  const all = [...states.values()];
  return all.map((state) => (state.label && all.some((other) => other !== state && other.path === state.path) ? { ...state, title: `${state.title} (${state.label})` } : state));
}

function readingsOf({ body, decoded, readings, properties, device_time, enqueued_at }: Telemetry): { body?: Json; component?: string | null; time: string }[] {
  const component = properties['$.sub'] ?? properties['dt-subject'];
  return readings?.length ? readings : [{ body: decoded ?? body, component: typeof component === 'string' ? component : undefined, time: device_time ?? enqueued_at }];
}
