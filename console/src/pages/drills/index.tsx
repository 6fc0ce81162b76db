/** Failure drills: start form, recent runs, fault injection and report viewer. */

import { request } from '../../api/client';
import { useQuery } from '../../api/hooks';
import type { DrillRun, Drills as DrillCatalog, Page } from '../../api/types';
import { actorName } from '../../format';
import { to, useQueryParam } from '../../route';
import { usePermissions } from '../../session';
import { Action, Empty, ErrorMessage, Panel, RelativeTime, RequestCommands, Select, View } from '../../ui/basics';
import { Table } from '../../ui/table';
import { Faults } from './faults';
import { NewLoadTest } from './load-test';
import { ReportFileViewer } from './report';
import { commandOf, isRunning, RUNS, State, TARGETS } from './run';
import { TestRuns } from './test-runs';

const LENGTHS = [
  ['brief', 'short: 12 s of faults'],
  ['whole', 'full'],
] as const;

export function Drills() {
  const can = usePermissions();
  const apiRequest = { path: '/api/v1/chaos/drills' };
  const { body: drills, problem } = useQuery<DrillCatalog>(apiRequest, 30_000);
  const runs = useQuery<Page<DrillRun>>({ path: RUNS }, 3_000);
  const rows = runs.body?.items ?? [];
  return (
    <View title="Drills and load tests" tools={drills?.this_cluster && ['chaos:write', 'cluster:write', 'devices:write'].every(can) && <NewLoadTest />} apiRequest={apiRequest} command="holdfast chaos list drills" problem={problem}>
      <p>A drill injects faults under simulated load, removes them, and verifies the cluster&apos;s guarantees.</p>
      {drills && !drills.allowed && (
        <Empty>
          Drills are disabled on this node. To enable them, set <code>chaos.allow_drills = true</code> in its configuration file or use{' '}
          <code>holdfast cluster up --allow-drills</code>. Alternatively, <code>holdfast chaos run leader-churn</code> runs a drill
          on a temporary cluster.
        </Empty>
      )}
      {drills?.allowed && can('chaos:write') && <Start drills={drills} other={rows.find(isRunning)} />}
      {(drills?.allowed === true || rows.length > 0) && (
        <Panel title="Runs">
          <ErrorMessage problem={runs.problem} />
          <Table
            label="Recent runs"
            rows={rows}
            id={({ id }) => String(id)}
            empty="No drills have been run yet."
            columns={[
              { title: 'Run', cell: ({ id, drill }) => <a href={to(['drills', String(id)])}>{`${id}: ${drill}`}</a> },
              { title: 'Type', cell: ({ kind }) => kind.replace('_', ' ') },
              { title: 'Verdict', cell: (run) => <State run={run} /> },
              { title: 'Target', cell: ({ on }) => TARGETS[on] },
              { title: 'Started', cell: ({ started_at }) => <RelativeTime at={started_at} /> },
              { title: 'Started by', cell: ({ by }) => actorName(by) },
            ]}
          />
        </Panel>
      )}
      <TestRuns />
      {drills?.allowed && <Faults />}
      <ReportFileViewer />
    </View>
  );
}

function Start({ drills: { items, this_cluster }, other }: { drills: DrillCatalog; other: DrillRun | undefined }) {
  const can = usePermissions();
  const [name, setName] = useQueryParam('drill');
  const [target, setTarget] = useQueryParam('on', 'own');
  const [length, setLength] = useQueryParam('length', 'brief');
  const drill = items.find((drill) => drill.name === name) ?? items[0];
  if (!drill) return null;
  const canTargetThisCluster = this_cluster && drill.anywhere && can('cluster:write') && can('devices:write');
  const targets = Object.entries(TARGETS).filter(([on]) => on === 'own' || canTargetThisCluster);
  const runSpec = { drill: drill.name, on: canTargetThisCluster && target === 'this' ? 'this' : 'own', brief: length === 'brief' } as const;
  const apiRequest = { method: 'POST', path: RUNS, body: runSpec } as const;
  const start = async () => {
    const { body: run } = await request<DrillRun>(apiRequest);
    location.assign(to(['drills', String(run.id)]));
  };
  const confirmText =
    runSpec.on === 'this'
      ? `${drill.name} injects faults into this cluster, possibly including the node that serves this page, and then removes them. Your devices will be affected. The cluster deletes the simulated devices afterwards.`
      : `${drill.name} starts a temporary cluster on this node's host, injects faults into it and then deletes it. It competes with this cluster only for CPU and memory.`;
  return (
    <Panel title="Start a drill">
      <p className="bar">
        <Select label="Drill" value={drill.name} options={items.map(({ name }) => [name, name] as const)} set={setName} />
        <Select label="Target" value={runSpec.on} options={targets} set={setTarget} />
        <Select label="Length" value={length} options={LENGTHS} set={setLength} />
      </p>
      <p className="stack">
        <strong>{drill.title}.</strong> {drill.teaches}
      </p>
      {other ? (
        <p>
          Only one drill can run at a time: <a href={to(['drills', String(other.id)])}>{other.drill}</a> is still running.
        </p>
      ) : (
        <Action className="main" action={start} confirmText={confirmText}>
          Start drill
        </Action>
      )}
      <RequestCommands apiRequest={apiRequest} command={commandOf(runSpec)} />
    </Panel>
  );
}
