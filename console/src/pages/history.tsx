/** Charts of the whole cluster over the last hour. */

import { useMemo } from 'react';

import { useQuery } from '../api/hooks';
import type { ClusterHistory, NodeHistory } from '../api/types';
import { dateTime } from '../format';
import { Empty } from '../ui/basics';
import { Chart } from '../ui/chart';

const STEP_MS = 10_000;

type Metric = 'connections' | 'messages_per_sec' | 'refused_per_sec' | 'commit_p99_ms';

/** The row of a node's lists for each step. A single missed step, as on an overloaded node, repeats the row before. */
function rowsByStep({ at }: NodeHistory): Map<number, number> {
  const sampled = new Map(at.map((time, row) => [Math.floor(Date.parse(time) / STEP_MS) * STEP_MS, row]));
  const rows = new Map(sampled);
  for (const [step, row] of sampled) {
    if (!sampled.has(step + STEP_MS) && sampled.has(step + 2 * STEP_MS)) rows.set(step + STEP_MS, row);
  }
  return rows;
}

const sum = (a: number, b: number) => a + b;
const max = (a: number, b: number) => Math.max(a, b);

function aggregate(nodes: NodeHistory[]) {
  const indexed = nodes.map((node) => ({ node, rows: rowsByStep(node) }));
  const steps = [...new Set(indexed.flatMap(({ rows }) => [...rows.keys()]))].sort((a, b) => a - b);
  // Not every node has sampled the last step yet. Steps that no node sampled are gaps in the lines.
  const at: number[] = [];
  for (let step = steps[0] ?? 0; step < (steps.at(-1) ?? 0); step += STEP_MS) at.push(step);
  const line = (label: string, metric: Metric, join: (a: number, b: number) => number) => ({
    label,
    values: at.map((step) => {
      const values = indexed.flatMap(({ node, rows }) => node[metric][rows.get(step) ?? -1] ?? []);
      return values.length > 0 ? values.reduce(join) : null;
    }),
  });
  return {
    at,
    connected: [line('connected', 'connections', sum)],
    messages: [line('stored', 'messages_per_sec', sum), line('rejected', 'refused_per_sec', sum)],
    latency: [line('p99', 'commit_p99_ms', max)],
  };
}

export function History() {
  const { body, problem } = useQuery<ClusterHistory>({ path: '/api/v1/cluster/history' }, STEP_MS);
  const { at, connected, messages, latency } = useMemo(() => aggregate(body?.nodes ?? []), [body]);
  const unreachable = body?.nodes.filter(({ reachable }) => !reachable) ?? [];
  return (
    <section aria-label="Last hour">
      <div className="charts">
        <Chart title="Devices" unit="devices" at={at} lines={connected} />
        <Chart title="Messages" unit="per second" at={at} lines={messages} />
        <Chart title="Write latency" unit="ms" at={at} lines={latency} />
      </div>
      {problem && <Empty>Failed to update the charts: {problem.message}</Empty>}
      {unreachable.map(({ id, at }) => (
        <Empty key={id}>
          Node {id} is missing from the charts{at.length > 0 && ` after ${dateTime(at.at(-1) ?? 0)}`}.
        </Empty>
      ))}
    </section>
  );
}
