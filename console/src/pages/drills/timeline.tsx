/** Live charts of a drill or a load test, with its faults as bands. */

import type { RunTimeline } from '../../api/types';
import { clock, span } from '../../format';
import type { TimeRange } from '../../time-range';
import { bounds } from '../../time-range';
import { Badge } from '../../ui/basics';
import { Chart } from '../../ui/chart';

export function RunCharts({ timeline, range, isRunning }: { timeline: RunTimeline | null | undefined; range: TimeRange; isRunning: boolean }) {
  const { points = [], faults = [] } = timeline ?? {};
  const at = points.map(({ at_ms }) => at_ms);
  const periods = faults.map(({ kind, nodes, from_ms, to_ms }) => ({ label: kind, nodes, from: from_ms, to: to_ms })).sort((a, b) => a.from - b.from);
  // A range that misses the run, such as one from another page, shows all of it.
  const [[from, to], first = 0, last = 0] = [bounds(range), at[0], at.at(-1)];
  const [start, end] = from < last && to > first ? [Math.max(from, first), Math.min(to, last)] : [first, last];
  const common = { at, periods, range: { from: String(start), to: String(Math.max(end, start + 1_000)) }, empty: isRunning ? 'Waiting for the load to start …' : 'The run has no measurements.' };
  const line = (label: string, name: keyof RunTimeline['points'][number]) => ({ label, values: points.map((point) => point[name] ?? null) });
  return (
    <>
      <div className="charts">
        <Chart {...common} title="Throughput" unit="/s" lines={[line('acknowledged', 'acknowledged_per_sec'), line('sent', 'sent_per_sec')]} />
        <Chart {...common} title="Latency" unit="ms" lines={[line('p50', 'p50_ms'), line('p99', 'p99_ms')]} />
        <Chart {...common} title="Connections" unit="devices" lines={[line('connected', 'connected')]} />
      </div>
      <ul className="legend" aria-label="Fault bands">
        {periods.map(({ label, nodes, from, to }, index) => (
          <li key={index}>
            <Badge tone={to || !isRunning ? 'plain' : 'bad'}>
              {clock(from)} {label}{nodes.length > 0 && ` on node ${nodes.join(', ')}`}{to ? `, ${span(to - from)}` : isRunning && ', active'}
            </Badge>
          </li>
        ))}
      </ul>
    </>
  );
}
