/** Device telemetry: charts and a live list of messages. */

import { useDeferredValue, useEffect, useMemo, useState } from 'react';

import { encodeSegment, shellQuote } from '../../api/client';
import { follow } from '../../api/events';
import { useQuery } from '../../api/hooks';
import { isNumber, isObject } from '../../api/json';
import type { Device, Json, LiveEvent, Page, SeriesList, Telemetry as Message } from '../../api/types';
import { dateTime, short } from '../../format';
import { useQueryParam } from '../../route';
import { pollInterval, useTimeRange } from '../../time-range';
import { Badge, Empty, ErrorMessage, Panel, RequestCommands, Select } from '../../ui/basics';
import { Chart } from '../../ui/chart';
import { seriesPoints, toLines } from '../../ui/lines';
import { TimePicker } from '../../ui/time-picker';
import { emptyText, Table } from '../../ui/table';
import { leaves, pick } from '../../ui/device-filter';

const TIMES = [
  ['stored', 'ingestion time'],
  ['device', 'device time'],
] as const;

const POINTS = 300;
const LINES_MAX = 6;
const POLL_MS = 5_000;
const MESSAGES = 100;
/** Live messages are batched, so that a burst causes one render. */
const BATCH_MS = 500;

export function Telemetry({ device }: { device: Device }) {
  const { id } = device;
  const range = useTimeRange('-2h');
  const [value, setValue] = useQueryParam('value');
  const { rows, isLoading, problem } = useLatest(device);
  const [time, setTime] = useQueryParam('time', rows.some(hasUsableDeviceTime) ? 'device' : 'stored');
  // Deferring the table lets the series request start first.
  const drawn = useDeferredValue(rows);
  const known = useMemo(() => numbers(rows), [rows]);
  const values = (value ? value.split(',') : known).slice(0, LINES_MAX);
  const query = { device: id, value: values, ...range, points: POINTS, time };
  const apiRequest = { path: '/api/v1/telemetry-series', query };
  const series = useQuery<SeriesList>(values.length > 0 ? apiRequest : null, pollInterval(range, POLL_MS));
  const command = `holdfast device series ${shellQuote(id)} --value ${shellQuote(values.join(','))} --from ${range.from}${range.to && ` --to ${range.to}`}${time === 'stored' ? '' : ` --time ${shellQuote(time)}`}`;
  return (
    <>
      <div className="bar">
        <TimePicker range={range} />
        <Select label="Timestamp" value={time} options={TIMES} set={setTime} />
        {known.length > 1 && (
          <Select label="Value" value={value} options={[['', 'all'], ...known.map((path) => [path, path] as const)]} set={setValue} />
        )}
      </div>
      <ErrorMessage problem={problem ?? series.problem} />
      {!isLoading && !problem && values.length === 0 && <Empty>The latest messages contain no numeric values.</Empty>}
      {values.length > 0 && !series.body && !series.problem && <Empty>Loading …</Empty>}
      <div className="charts wide">
        {series.body?.series.map((line) => (
          <Chart
            key={line.value}
            title={line.display_name ? `${line.display_name} (${line.value})` : line.value}
            unit={line.unit ?? ''}
            fitToData
            range={range}
            {...toLines(seriesPoints(line, 'average'))}
          />
        ))}
      </div>
      {values.length > 0 && <RequestCommands apiRequest={apiRequest} command={command} />}
      <Panel title="Latest messages">
        <Table
          label="Messages"
          rows={drawn}
          id={({ seq }) => String(seq)}
          empty={emptyText({ problem, isLoading: isLoading || rows.length > 0 }, 'No telemetry yet.')}
          columns={[
            { title: 'Sequence', cell: ({ seq }) => seq, isNumeric: true },
            { title: 'Stored', cell: ({ enqueued_at }) => dateTime(enqueued_at) },
            { title: 'Stream', cell: ({ stream }) => stream || 'default' },
            { title: 'Body', cell: (message) => <Payload {...message} /> },
          ]}
        />
      </Panel>
    </>
  );
}

/** A device whose clock is wrong would have empty charts. */
const hasUsableDeviceTime = ({ readings, device_time, enqueued_at }: Message) => Boolean(readings) || Math.abs(Date.parse(device_time ?? '') - Date.parse(enqueued_at)) < 3_600_000;

const Payload = ({ body, body_base64, decoded, decode_error }: Message) => (
  <>
    {decode_error && <Badge tone="warn">{decode_error}</Badge>} <code>{short(decoded ?? body ?? body_base64)}</code>
  </>
);

/** The paths of numeric and boolean values in the latest messages. */
export function numbers(messages: Message[]): string[] {
  const isNumeric = (value: Json | undefined) => isNumber(value) || typeof value === 'boolean';
  const bodies = messages.slice(0, 20).flatMap(({ body, decoded, readings, properties }) => {
    const all = readings?.map((reading) => reading.body) ?? [decoded ?? body];
    const component = properties['$.sub'] ?? properties['dt-subject'];
    return all.map((values) => (typeof component === 'string' && isObject(values) ? { [component]: values } : values));
  });
  const paths = bodies.flatMap((body) => {
    if (body === undefined) return [];
    return leaves(body, 'body').filter((path) => isNumeric(pick({ body }, path)));
  });
  return [...new Set(paths)];
}

const latest = (id: string, last: number) => ({
  path: `/api/v1/devices/${encodeSegment(id)}/telemetry`,
  query: { after_seq: Math.max(0, last - MESSAGES), limit: MESSAGES },
});

const isMessage = (event: LiveEvent): event is LiveEvent & Message => event.kind === 'telemetry' && event.seq !== undefined;

/** The latest stored messages, merged with the live stream. */
function useLatest({ id, telemetry }: Device) {
  const [last] = useState(telemetry.last_seq);
  const stored = useQuery<Page<Message>>(latest(id, last));
  const [live, setLive] = useState<Message[]>([]);
  useEffect(() => {
    const controller = new AbortController();
    let waiting: Message[] = [];
    const timer = setInterval(() => {
      if (waiting.length === 0) return;
      const batch = waiting;
      waiting = [];
      setLive((before) => [...before, ...batch].slice(-MESSAGES));
    }, BATCH_MS);
    void follow({ devices: id, kinds: 'telemetry' }, controller.signal, (event) => {
      if (isMessage(event)) waiting = [...waiting, event].slice(-MESSAGES);
    });
    return () => {
      controller.abort();
      clearInterval(timer);
    };
  }, [id]);
  const rows = useMemo(() => {
    const all = new Map([...(stored.body?.items ?? []), ...live].map((message) => [message.seq, message]));
    return [...all.values()].sort((a, b) => b.seq - a.seq).slice(0, MESSAGES);
  }, [stored.body, live]);
  return { rows, isLoading: stored.isLoading, problem: stored.problem };
}
