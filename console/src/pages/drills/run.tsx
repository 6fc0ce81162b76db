/** One run of a drill: what it says while it goes on, and its verdict. */

import { useEffect, useRef, useState } from 'react';

import { ask, part } from '../../api/ask';
import { useAsk } from '../../api/hooks';
import type { DrillRun } from '../../api/types';
import { useMay } from '../../session';
import { Action, Ago, Badge, Empty, Facts, Panel, View } from '../../ui/basics';
import { Read, Verdict } from './report';

export const RUNS = '/api/v1/chaos/runs';
export const PLACES = { own: 'a cluster of its own', this: 'this cluster' };

const OFTEN_MS = 1_000;

export const goesOn = ({ state }: DrillRun) => state === 'running' || state === 'stopping';

export const commandOf = ({ drill, on, brief }: Pick<DrillRun, 'drill' | 'on' | 'brief'>) =>
  `holdfast chaos run ${drill}${brief ? ' --brief' : ''}${on === 'this' ? ' --dir DIR' : ''}`;

export function State({ run }: { run: DrillRun }) {
  if (goesOn(run)) return <Badge tone="busy">{run.state}</Badge>;
  // What was broken before somebody stopped it still counts.
  if (run.state === 'stopped' && run.verdict !== 'violation' && run.verdict !== 'pass') return <Badge>stopped</Badge>;
  return run.verdict ? <Verdict verdict={run.verdict} /> : <Badge tone="warn">no verdict</Badge>;
}

export function RunView({ id }: { id: string }) {
  const may = useMay();
  const [isOver, setOver] = useState(false);
  const asked = { path: `${RUNS}/${part(id)}` };
  const { body: run, problem, again } = useAsk<DrillRun>(asked, isOver ? undefined : OFTEN_MS);
  if (run && !goesOn(run) && !isOver) setOver(true);
  return (
    <View
      title={run ? `Run ${id}: ${run.drill}` : `Run ${id}`}
      beside={<span role="status">{run && <State run={run} />}</span>}
      asked={asked}
      command={run && commandOf(run)}
      problem={problem}
    >
      {run && (
        <>
          <Facts
            facts={[
              ['On', PLACES[run.on]],
              ['Started', <Ago key="started" at={run.started_at} />],
              ['By', run.by],
            ]}
          />
          {run.state === 'running' && may('chaos:write') && (
            <p className="bar">
              <Action work={() => ask({ method: 'POST', path: `${asked.path}/stop` }).then(again)}>Stop and heal</Action>
              {run.on === 'this' && <span className="dim">The drill goes on when it kills this node; every other node shows it, too.</span>}
            </p>
          )}
          {run.result && (
            <Panel title="Verdict">
              <Read report={run.result} />
            </Panel>
          )}
          <Panel title="What the drill says">
            <Said lines={run.lines ?? []} />
          </Panel>
        </>
      )}
    </View>
  );
}

/** Keeps the newest line in sight. */
function Said({ lines }: { lines: string[] }) {
  const place = useRef<HTMLPreElement>(null);
  const text = lines.join('\n');
  useEffect(() => {
    place.current?.scrollTo({ top: place.current.scrollHeight });
  }, [text]);
  if (!text) return <Empty>Nothing yet.</Empty>;
  return (
    <pre ref={place} tabIndex={0} role="log" aria-label="Lines of the drill">
      {text}
    </pre>
  );
}
