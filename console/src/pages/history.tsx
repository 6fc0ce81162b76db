/** Charts of the metrics history, for the whole cluster and for each node. */

import type { QueryResult } from '../api/hooks';
import { useQuery } from '../api/hooks';
import type { ClusterHistory, NodeHistory } from '../api/types';
import { dateTime } from '../format';
import type { TimeRange } from '../time-range';
import { pollInterval } from '../time-range';
import { Empty } from '../ui/basics';
import { Chart, NO_DATA } from '../ui/chart';
import { emptyText } from '../ui/table';

const PATH = '/api/v1/cluster/history';
const POLL_MS = 10_000;
/** Bounds the axis if a node's clock is wrong. */
const STEPS_MAX = 2_400;

type Metric = Exclude<keyof NodeHistory, 'id' | 'reachable' | 'at'>;

const NODE_CHARTS: [title: string, unit: string, metric: Metric, divisor: number][] = [
  ['CPU', 'cores', 'cpu', 1],
  ['Memory', 'MiB', 'memory_bytes', 2 ** 20],
  ['Free disk space', 'GiB', 'disk_free_bytes', 2 ** 30],
  ['Connections', '', 'connections', 1],
  ['fsync latency, p99', 'ms', 'fsync_p99_ms', 1],
  ['Write latency, p99', 'ms', 'commit_p99_ms', 1],
  ['Messages', '/s', 'messages_per_sec', 1],
  ['Rejected messages', '/s', 'refused_per_sec', 1],
];

/** The latest samples, whatever range is selected. */
export const useRecentHistory = () => useQuery<ClusterHistory>({ path: PATH, query: { from: '-30s' } }, POLL_MS / 2);

/** The row of a node's lists for each step. A single missed sample, as on an overloaded node, repeats the row before. */
function rowsByStep({ at }: NodeHistory, stepMs: number): Map<number, number> {
  const sampled = new Map(at.map((time, row) => [Math.floor(Date.parse(time) / stepMs) * stepMs, row]));
  const rows = new Map(sampled);
  for (const [step, row] of stepMs === POLL_MS ? sampled : []) {
    if (!sampled.has(step + stepMs) && sampled.has(step + 2 * stepMs)) rows.set(step + stepMs, row);
  }
  return rows;
}

function useHistory(range: TimeRange) {
  const query = useQuery<ClusterHistory>({ path: PATH, query: { ...range } }, pollInterval(range, POLL_MS));
  const stepMs = (query.body?.step_secs ?? 10) * 1000;
  const nodes = (query.body?.nodes ?? []).map((node) => ({ node, rows: rowsByStep(node, stepMs) }));
  const steps = nodes.flatMap(({ rows }) => [...rows.keys()]).sort((a, b) => a - b);
  // Steps that no node sampled are gaps in the lines.
  const at: number[] = [];
  for (let step = steps[0] ?? 1; step <= (steps.at(-1) ?? 0) && at.length < STEPS_MAX; step += stepMs) at.push(step);
  // A total would be too low while only some nodes have sampled the last step.
  if (nodes.some(({ node, rows }) => node.reachable && !rows.has(at.at(-1) ?? 0))) at.pop();
  const perNode = (metric: Metric) => nodes.map(({ node, rows }) => ({ label: `node ${node.id}`, values: at.map((step) => node[metric][rows.get(step) ?? -1] ?? null) }));
  return { query, perNode, common: { at, range, empty: emptyText(query, NO_DATA) } };
}

export function ClusterCharts({ range }: { range: TimeRange }) {
  const { query, perNode, common } = useHistory(range);
  const total = (label: string, metric: Metric, join = (a: number, b: number) => a + b) => {
    const lines = perNode(metric);
    const sampled = common.at.map((_, step) => lines.flatMap(({ values }) => values[step] ?? []));
    return { label, values: sampled.map((values) => (values.length > 0 ? values.reduce(join) : null)) };
  };
  return (
    <section aria-label="History of all tenants">
      <div className="charts">
        <Chart {...common} title="Devices" unit="devices" lines={[total('connected', 'connections')]} />
        <Chart {...common} title="Messages" unit="/s" lines={[total('stored', 'messages_per_sec'), total('rejected', 'refused_per_sec')]} />
        <Chart {...common} title="Write latency" unit="ms" lines={[total('p99', 'commit_p99_ms', (a, b) => Math.max(a, b))]} />
      </div>
      <Notes query={query} />
    </section>
  );
}

export function NodeCharts({ range }: { range: TimeRange }) {
  const { query, perNode, common } = useHistory(range);
  return (
    <section aria-label="History of each node">
      <div className="charts wide">
        {NODE_CHARTS.map(([title, unit, metric, divisor]) => (
          <Chart key={title} {...common} title={title} unit={unit} lines={perNode(metric).map(({ label, values }) => ({ label, values: values.map((value) => value && value / divisor) }))} />
        ))}
      </div>
      <Notes query={query} />
    </section>
  );
}

const Notes = ({ query: { body, problem } }: { query: QueryResult<ClusterHistory> }) => (
  <>
    {problem && <Empty>Failed to update the charts: {problem.message}</Empty>}
    {body?.nodes.filter(({ reachable }) => !reachable).map(({ id, at }) => (
      <Empty key={id}>
        Node {id} is missing from the charts{at.length > 0 && ` after ${dateTime(at.at(-1) ?? 0)}`}.
      </Empty>
    ))}
  </>
);
