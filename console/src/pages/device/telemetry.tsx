/** What a device sends: as lines over time, and message by message as it comes. */

import { useDeferredValue, useEffect, useMemo, useState } from 'react';

import { part, word } from '../../api/ask';
import { follow } from '../../api/events';
import { useAsk } from '../../api/hooks';
import { isNumber } from '../../api/json';
import type { Device, Json, Page, Series, Telemetry as Message } from '../../api/types';
import { moment, short } from '../../format';
import { useWord } from '../../route';
import { Choice, Empty, Panel, Request, Trouble } from '../../ui/basics';
import { Chart } from '../../ui/chart';
import { emptyText, Table } from '../../ui/table';
import { leaves, pick } from '../../ui/where';

const SPANS = [
  ['-15m', '15 minutes'],
  ['-2h', '2 hours'],
  ['-24h', 'a day'],
  ['-7d', 'a week'],
  ['-30d', '30 days'],
] as const;

const TIMES = [
  ['stored', 'when stored'],
  ['device', 'device time'],
] as const;

const POINTS = 300;
const LINES_MAX = 6;
const OFTEN_MS = 5_000;
/** For a day and more: each picture reads all its messages, and a point stands for minutes. */
const SELDOM_MS = 60_000;
const MESSAGES = 100;
/** A burst is one change of the page. */
const GATHER_MS = 500;

export function Telemetry({ device }: { device: Device }) {
  const { id } = device;
  const [span, setSpan] = useWord('span', '-2h');
  const [value, setValue] = useWord('value');
  const [time, setTime] = useWord('time', 'stored');
  const { rows, isLoading, problem } = useLatest(device);
  // The series are asked for before the table is drawn.
  const drawn = useDeferredValue(rows);
  const known = useMemo(() => numbers(rows), [rows]);
  const values = (value ? value.split(',') : known).slice(0, LINES_MAX);
  const query = { device: id, value: values, from: span, points: POINTS, time };
  const asked = { path: '/api/v1/telemetry-series', query };
  const series = useAsk<{ series: Series[] }>(values.length > 0 ? asked : null, span.endsWith('d') || span === '-24h' ? SELDOM_MS : OFTEN_MS);
  const command = `holdfast device series ${word(id)} --value ${word(values.join(','))} --from ${span}${time === 'stored' ? '' : ` --time ${word(time)}`}`;
  return (
    <>
      <p className="bar">
        <Choice label="The last" value={span} among={SPANS} set={setSpan} />
        <Choice label="Time" value={time} among={TIMES} set={setTime} />
        {known.length > 1 && (
          <Choice label="Value" value={value} among={[['', 'all'], ...known.map((path) => [path, path] as const)]} set={setValue} />
        )}
      </p>
      <Trouble problem={problem ?? series.problem} />
      {!isLoading && !problem && values.length === 0 && <Empty>The last messages hold no numbers.</Empty>}
      {values.length > 0 && !series.body && !series.problem && <Empty>Loading …</Empty>}
      <div className="charts">
        {series.body?.series.map((line) => (
          <Chart
            key={line.value}
            title={line.value}
            unit=""
            isClose
            at={line.points.map(({ at }) => Date.parse(at))}
            lines={[
              {
                label: 'average',
                values: line.points.map(({ avg }) => avg),
                low: line.points.map(({ min }) => min),
                high: line.points.map(({ max }) => max),
              },
            ]}
          />
        ))}
      </div>
      {values.length > 0 && <Request asked={asked} command={command} />}
      <Panel title="Messages, the newest first">
        <Table
          label="Messages"
          rows={drawn}
          id={({ seq }) => String(seq)}
          empty={emptyText({ problem, isLoading: isLoading || rows.length > 0 }, 'It has sent nothing yet.')}
          columns={[
            { title: 'Number', cell: ({ seq }) => seq, isFigure: true },
            { title: 'Stored', cell: ({ enqueued_at }) => moment(enqueued_at) },
            { title: 'Stream', cell: ({ stream }) => stream || 'default' },
            { title: 'Body', cell: ({ body, body_base64 }) => <code>{short(body ?? body_base64)}</code> },
          ]}
        />
      </Panel>
    </>
  );
}

/** Places of numbers in the last messages. */
export function numbers(messages: Message[]): string[] {
  const isNumeric = (value: Json | undefined) => isNumber(value) || typeof value === 'boolean';
  const paths = messages.slice(0, 20).flatMap(({ body }) => {
    if (body === undefined) return [];
    return leaves(body, 'body').filter((path) => isNumeric(pick({ body }, path)));
  });
  return [...new Set(paths)];
}

const latest = (id: string, last: number) => ({
  path: `/api/v1/devices/${part(id)}/telemetry`,
  query: { after_seq: Math.max(0, last - MESSAGES), limit: MESSAGES },
});

/** The last messages, and each that comes. */
function useLatest({ id, telemetry }: Device) {
  const [last] = useState(telemetry.last_seq);
  const stored = useAsk<Page<Message>>(latest(id, last));
  const [live, setLive] = useState<Message[]>([]);
  useEffect(() => {
    const over = new AbortController();
    let waiting: Message[] = [];
    const timer = setInterval(() => {
      if (waiting.length === 0) return;
      const come = waiting;
      waiting = [];
      setLive((before) => [...before, ...come].slice(-MESSAGES));
    }, GATHER_MS);
    void follow({ devices: id, kinds: 'telemetry' }, over.signal, (event) => {
      if (event.seq !== undefined) waiting = [...waiting, event as unknown as Message].slice(-MESSAGES);
    });
    return () => {
      over.abort();
      clearInterval(timer);
    };
  }, [id]);
  const rows = useMemo(() => {
    const all = new Map([...(stored.body?.items ?? []), ...live].map((message) => [message.seq, message]));
    return [...all.values()].sort((a, b) => b.seq - a.seq).slice(0, MESSAGES);
  }, [stored.body, live]);
  return { rows, isLoading: stored.isLoading, problem: stored.problem };
}
