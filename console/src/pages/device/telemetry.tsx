/** Device telemetry: a chart of each numeric field, and a live list of messages. */

import { useEffect, useMemo, useState } from 'react';

import { chartRequest, useCharts } from '../../api/charts';
import { encodeSegment } from '../../api/client';
import { useDeviceCharts } from '../../api/device-charts';
import { follow } from '../../api/events';
import { useQuery } from '../../api/hooks';
import type { Device, LiveEvent, Page, Telemetry as Message } from '../../api/types';
import { dateTime, short } from '../../format';
import { useQueryParam } from '../../route';
import { useTimeRange } from '../../time-range';
import { Badge, ErrorMessage, Panel, RequestCommands, Select } from '../../ui/basics';
import { emptyText, Table } from '../../ui/table';
import { TimePicker } from '../../ui/time-picker';
import { DeviceCharts } from './charts';

const TIMES = [
  ['stored', 'ingestion time'],
  ['device', 'device time'],
] as const;

const POINTS = 300;
const POLL_MS = 5_000;
/** One path of a comma-separated list. */
const PATH = /(?:"[^"]*"|[^,"])+/g;
const MESSAGES = 100;
/** Live messages are batched, so that a burst causes one render. */
const BATCH_MS = 500;

export const Telemetry = ({ device }: { device: Device }) => (
  <>
    <Charts id={device.id} />
    <LatestMessages device={device} />
  </>
);

function Charts({ id }: { id: string }) {
  const range = useTimeRange('-2h');
  const [value, setValue] = useQueryParam('value');
  const [chosenTime, setTime] = useQueryParam('time');
  const request = { devices: [id], fields: value.match(PATH) ?? [], points: POINTS, time: TIMES.find(([time]) => time === chosenTime)?.[0] };
  const query = useDeviceCharts(request, range, POLL_MS);
  const time = request.time ?? (query.isByIngestion ? 'stored' : 'device');
  // A query for selected fields does not list the others.
  const unfiltered = useCharts(value ? { devices: [id], limit: 0, points: 0, time } : null, range);
  const known = [...new Set([...((value ? unfiltered : query).body?.fields.map(({ path }) => path) ?? []), ...(value ? [value] : [])])];
  return (
    <>
      <div className="bar">
        <TimePicker range={range} />
        <Select label="Timestamp" value={time} options={TIMES} set={setTime} />
        {(value || known.length > 1) && <Select label="Value" value={value} options={[['', 'all'], ...known.map((path) => [path, path] as const)]} set={setValue} />}
      </div>
      <DeviceCharts query={query} charts={query.body?.charts ?? []} range={range} title={({ path, display_name }) => (display_name ? `${display_name} (${path})` : path)} />
      <RequestCommands apiRequest={chartRequest({ ...request, time }, range)} />
    </>
  );
}

function LatestMessages({ device }: { device: Device }) {
  const messages = useLatest(device);
  return (
    <Panel title="Latest messages">
      <ErrorMessage problem={messages.problem} />
      <Table
        label="Messages"
        rows={messages.rows}
        id={({ seq }) => String(seq)}
        empty={emptyText(messages, 'No telemetry yet.')}
        columns={[
          { title: 'Sequence', cell: ({ seq }) => seq, isNumeric: true },
          { title: 'Stored', cell: ({ enqueued_at }) => dateTime(enqueued_at) },
          { title: 'Stream', cell: ({ stream }) => stream || 'default' },
          { title: 'Body', cell: (message) => <Payload {...message} /> },
        ]}
      />
    </Panel>
  );
}

const Payload = ({ body, body_base64, decoded, decode_error }: Message) => (
  <>
    {decode_error && <Badge tone="warn">{decode_error}</Badge>} <code>{short(decoded ?? body ?? body_base64)}</code>
  </>
);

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
