/** A drill or load test: live charts and output, then its verdict and report. */

import { useEffect, useRef, useState } from 'react';

import { encodeSegment, request } from '../../api/client';
import { useQuery } from '../../api/hooks';
import type { DrillRun, DrillRunDetail } from '../../api/types';
import { actorName, dateTime } from '../../format';
import { usePermissions } from '../../session';
import { useTimeRange } from '../../time-range';
import { Action, Badge, Empty, Panel, PropertyList, View } from '../../ui/basics';
import { TimePicker } from '../../ui/time-picker';
import { FullReport } from './full-report';
import { ReportView, Verdict } from './report';
import { RunCharts } from './timeline';

export const RUNS = '/api/v1/chaos/runs';
export const TARGETS = { own: 'a temporary cluster', this: 'this cluster' };

const POLL_MS = 1_000;

export const isRunning = ({ state }: DrillRun) => state === 'running' || state === 'stopping';

export const commandOf = ({ drill, on, brief }: Pick<DrillRun, 'drill' | 'on' | 'brief'>) =>
  `holdfast chaos run ${drill}${brief ? ' --brief' : ''}${on === 'this' ? ' --dir DIR' : ''}`;

export function State({ run }: { run: DrillRun }) {
  if (isRunning(run)) return <Badge tone="busy">{run.state}</Badge>;
  // A verdict reached before the run was stopped still applies.
  if (run.state === 'stopped' && run.verdict !== 'violation' && run.verdict !== 'pass') return <Badge>stopped</Badge>;
  return run.verdict ? <Verdict verdict={run.verdict} /> : <Badge tone="warn">no verdict</Badge>;
}

export function RunView({ id }: { id: string }) {
  const can = usePermissions();
  const range = useTimeRange('-24h');
  const [isFinished, setFinished] = useState(false);
  const apiRequest = { path: `${RUNS}/${encodeSegment(id)}` };
  const { body: run, problem, refresh } = useQuery<DrillRunDetail>(apiRequest, isFinished ? undefined : POLL_MS);
  if (run && !isRunning(run) && !isFinished) setFinished(true);
  return (
    <View
      title={run ? `Run ${id}: ${run.drill}` : `Run ${id}`}
      headerActions={<span role="status">{run && <State run={run} />}</span>}
      apiRequest={apiRequest}
      command={run?.kind === 'drill' && !run.external ? commandOf(run) : undefined}
      tools={<TimePicker range={range} />}
      problem={problem}
    >
      {run && (
        <>
          <PropertyList
            properties={[
              ['Target', TARGETS[run.on]],
              ['Started', dateTime(run.started_at)],
              ['Started by', actorName(run.by)],
            ]}
          />
          {run.state === 'running' && !run.external && can('chaos:write') && (
            <p className="bar">
              <Action action={() => request({ method: 'POST', path: `${apiRequest.path}/stop` }).then(refresh)}>{run.kind === 'drill' ? 'Stop and heal' : 'Stop'}</Action>
              {run.on === 'this' && run.kind === 'drill' && <span className="dim">The drill continues if it kills this node. You can follow it on any other node.</span>}
            </p>
          )}
          <RunCharts timeline={run.timeline} range={range} isRunning={isRunning(run)} />
          {run.result && (
            <Panel title="Verdict">
              <ReportView report={run.result} isSummary />
            </Panel>
          )}
          {run.result && <FullReport path={apiRequest.path} />}
          {!run.external && (
            <Panel title="Output">
              <DrillOutput lines={run.lines} />
            </Panel>
          )}
        </>
      )}
    </View>
  );
}

/** Scrolls to the newest line. */
function DrillOutput({ lines }: { lines: string[] }) {
  const container = useRef<HTMLPreElement>(null);
  const text = lines.join('\n');
  useEffect(() => {
    container.current?.scrollTo({ top: container.current.scrollHeight });
  }, [text]);
  if (!text) return <Empty>No data yet.</Empty>;
  return (
    <pre ref={container} tabIndex={0} role="log" aria-label="Drill output">
      {text}
    </pre>
  );
}
