/** Faults on purpose: a drill to start, the runs so far, single faults, and reports. */

import { ask } from '../../api/ask';
import { useAsk } from '../../api/hooks';
import type { DrillRun, Drills as Known, Page } from '../../api/types';
import { to, useWord } from '../../route';
import { useMay } from '../../session';
import { Action, Ago, Choice, Empty, Panel, Request, Trouble, View } from '../../ui/basics';
import { Table } from '../../ui/table';
import { Faults } from './faults';
import { ReportOfFile } from './report';
import { commandOf, goesOn, PLACES, RUNS, State } from './run';

const LENGTHS = [
  ['brief', 'short: 12 s of faults'],
  ['whole', 'whole'],
] as const;

export function Drills() {
  const may = useMay();
  const asked = { path: '/api/v1/chaos/drills' };
  const { body: drills, problem } = useAsk<Known>(asked, 30_000);
  const runs = useAsk<Page<DrillRun>>({ path: RUNS }, 3_000);
  const rows = runs.body?.items ?? [];
  return (
    <View title="Drills and runs" asked={asked} command="holdfast chaos list drills" problem={problem}>
      <p>A drill breaks things while a simulated fleet works, heals them, and judges whether every promise was kept.</p>
      {drills && !drills.allowed && (
        <Empty>
          This node allows no drills. <code>chaos.allow_drills = true</code> in its file allows them, or{' '}
          <code>holdfast cluster up --allow-drills</code>. Without that, <code>holdfast chaos run leader-churn</code> runs one
          on a cluster of its own.
        </Empty>
      )}
      {drills?.allowed && may('chaos:write') && <Start drills={drills} other={rows.find(goesOn)} />}
      {(drills?.allowed === true || rows.length > 0) && (
        <Panel title="Runs">
          <Trouble problem={runs.problem} />
          <Table
            label="The last runs"
            rows={rows}
            id={({ id }) => String(id)}
            empty="No drill was started here yet."
            columns={[
              { title: 'Run', cell: ({ id, drill }) => <a href={to(['drills', String(id)])}>{`${id}: ${drill}`}</a> },
              { title: 'Verdict', cell: (run) => <State run={run} /> },
              { title: 'On', cell: ({ on }) => PLACES[on] },
              { title: 'Started', cell: ({ started_at }) => <Ago at={started_at} /> },
              { title: 'By', cell: ({ by }) => by },
            ]}
          />
        </Panel>
      )}
      {drills?.allowed && <Faults />}
      <ReportOfFile />
    </View>
  );
}

function Start({ drills: { items, this_cluster }, other }: { drills: Known; other: DrillRun | undefined }) {
  const may = useMay();
  const [name, setName] = useWord('drill');
  const [place, setPlace] = useWord('on', 'own');
  const [length, setLength] = useWord('length', 'brief');
  const drill = items.find((drill) => drill.name === name) ?? items[0];
  if (!drill) return null;
  const mayHere = this_cluster && drill.anywhere && may('cluster:write') && may('devices:write');
  const places = Object.entries(PLACES).filter(([on]) => on === 'own' || mayHere);
  const wish = { drill: drill.name, on: mayHere && place === 'this' ? 'this' : 'own', brief: length === 'brief' } as const;
  const asked = { method: 'POST', path: RUNS, body: wish } as const;
  const start = async () => {
    const { body: run } = await ask<DrillRun>(asked);
    location.assign(to(['drills', String(run.id)]));
  };
  const sure =
    wish.on === 'this'
      ? `${drill.name} breaks this cluster, perhaps the node that sends you this page, and heals it. Your devices will notice, and the drill's own stay registered.`
      : `${drill.name} starts a cluster on the machine of this node, breaks it and removes it. This cluster only shares its processors and memory meanwhile.`;
  return (
    <Panel title="Start a drill">
      <p className="bar">
        <Choice label="Drill" value={drill.name} among={items.map(({ name }) => [name, name] as const)} set={setName} />
        <Choice label="On" value={wish.on} among={places} set={setPlace} />
        <Choice label="Length" value={length} among={LENGTHS} set={setLength} />
      </p>
      <p className="stack">
        <strong>{drill.title}.</strong> {drill.teaches}
      </p>
      {other ? (
        <p>
          One at a time: <a href={to(['drills', String(other.id)])}>{other.drill}</a> has not ended.
        </p>
      ) : (
        <Action className="main" work={start} sure={sure}>
          Start drill
        </Action>
      )}
      <Request asked={asked} command={commandOf(wish)} />
    </Panel>
  );
}
