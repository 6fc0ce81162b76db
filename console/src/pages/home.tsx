/** Is something wrong, since when, and what is to be done? */

import { useMemo } from 'react';

import { useAsk } from '../api/hooks';
import type { Alarm, Backups, Cluster, Job, NodeHistory, Page } from '../api/types';
import { count, moment, plural, span } from '../format';
import { to } from '../route';
import { useMay } from '../session';
import { Ago, Badge, Code, Empty, Panel, View } from '../ui/basics';
import { Chart } from '../ui/chart';
import { severityTone, stateOfAlarm } from './alarms';

const OFTEN_MS = 5_000;
const SELDOM_MS = 15_000;
const ALARMS_SHOWN = 8;

export function Home() {
  const may = useMay();
  return may('cluster:read') ? <ClusterHome /> : <TenantHome />;
}

function ClusterHome() {
  const may = useMay();
  const asked = { path: '/api/v1/cluster' };
  const cluster = useAsk<Cluster>(asked, OFTEN_MS);
  return (
    <View title="Home" asked={asked} command="holdfast cluster status" problem={cluster.problem}>
      {cluster.body && <Verdict cluster={cluster.body} at={cluster.at} />}
      <History />
      <div className="columns">
        <OpenAlarms />
        <WaitingJobs />
        {may('backup:read') && <Backup />}
      </div>
    </View>
  );
}

/** Who belongs to a tenant sees its devices, and nothing of the machines below. */
const TenantHome = () => (
  <View title="Home" asked={{ path: '/api/v1/alarms' }} command="holdfast alarm list">
    <div className="columns">
      <OpenAlarms />
      <WaitingJobs />
    </div>
  </View>
);

function Verdict({ cluster: { worries, nodes, shards }, at }: { cluster: Cluster; at: number }) {
  const serious = worries.filter((worry) => worry.serious).length;
  const led = shards.filter((shard) => shard.leader !== null).length;
  const serving = `${plural(nodes.length, 'node')}, ${led} of ${shards.length} shards served`;
  const verdict =
    serious > 0
      ? `${plural(serious, 'thing')} must be mended.`
      : worries.length > 0
        ? `All is served. ${plural(worries.length, 'thing')} to know.`
        : 'Nothing to worry about.';
  return (
    <section className={`verdict ${serious > 0 ? 'bad' : worries.length > 0 ? 'warn' : 'good'}`} aria-label="State">
      <p className="sentence" role="status">
        {verdict}
      </p>
      <p>{serving}</p>
      {worries.length > 0 && (
        <ul className="worries">
          {worries.map((worry) => (
            <li key={worry.what}>
              <Badge tone={worry.serious ? 'bad' : 'warn'}>{worry.serious ? 'Mend' : 'Know'}</Badge>
              <div>
                <strong>{worry.what}</strong>
                {worry.since && (
                  <time dateTime={worry.since} title={moment(worry.since)}>
                    {` for ${span(at - Date.parse(worry.since))}`}
                  </time>
                )}
                <br />
                <Code text={worry.advice} />
              </div>
            </li>
          ))}
        </ul>
      )}
    </section>
  );
}

const STEP_MS = 10_000;

type Figure = 'connections' | 'messages_per_sec' | 'refused_per_sec' | 'commit_p99_ms';

/** What all nodes say together; each has its own beat, so that times are rounded to a common one. */
export function together(nodes: NodeHistory[], figure: Figure, join: (a: number, b: number) => number) {
  const all = new Map<number, number | null>();
  for (const node of nodes) {
    node.at.forEach((at, row) => {
      const step = Math.floor(Date.parse(at) / STEP_MS) * STEP_MS;
      const [before, value] = [all.get(step) ?? null, node[figure][row] ?? null];
      all.set(step, before === null ? value : value === null ? before : join(before, value));
    });
  }
  return all;
}

const sum = (a: number, b: number) => a + b;

function History() {
  const { body } = useAsk<{ nodes: NodeHistory[] }>({ path: '/api/v1/cluster/history' }, STEP_MS);
  const drawn = useMemo(() => {
    const nodes = body?.nodes ?? [];
    const figures = {
      connected: together(nodes, 'connections', sum),
      messages: together(nodes, 'messages_per_sec', sum),
      refused: together(nodes, 'refused_per_sec', sum),
      slowest: together(nodes, 'commit_p99_ms', Math.max),
    };
    // The last beat is not complete until all nodes have told of it.
    const at = [...figures.connected.keys()].sort((a, b) => a - b).slice(0, -1);
    const line = (label: string, values: Map<number, number | null>) => ({
      label,
      values: at.map((ms) => values.get(ms) ?? null),
    });
    return {
      at,
      connected: [line('connected', figures.connected)],
      messages: [line('stored', figures.messages), line('refused', figures.refused)],
      slowest: [line('99 of 100 within', figures.slowest)],
    };
  }, [body]);
  return (
    <section className="charts" aria-label="The last hour">
      <Chart title="Devices" unit="devices" at={drawn.at} lines={drawn.connected} />
      <Chart title="Messages" unit="a second" at={drawn.at} lines={drawn.messages} />
      <Chart title="Time to store" unit="ms" at={drawn.at} lines={drawn.slowest} />
    </section>
  );
}

function OpenAlarms() {
  const { body } = useAsk<Page<Alarm>>({ path: '/api/v1/alarms', query: { limit: 100 } }, OFTEN_MS);
  const open = body?.items ?? [];
  const all = body?.next ? `${open.length} and more` : count(open.length);
  return (
    <Panel title={body ? `Open alarms: ${all}` : 'Open alarms'} beside={<a href={to(['alarms'])}>All</a>}>
      {body && open.length === 0 && <Empty>No alarm is open.</Empty>}
      <ul className="plain">
        {open.slice(0, ALARMS_SHOWN).map((alarm) => (
          <li key={alarm.id}>
            <Badge tone={severityTone(alarm.severity)}>{alarm.severity}</Badge>{' '}
            <a href={to(['alarms', alarm.id])}>{alarm.rule}</a> at {alarm.group ?? alarm.device}, {stateOfAlarm(alarm)}{' '}
            <Ago at={alarm.since} />
          </li>
        ))}
      </ul>
    </Panel>
  );
}

/** Jobs that go on by themselves are no concern of anybody's. */
export const waitsForSomebody = (job: Job) => job.ended_at === null && (job.state === 'paused' || job.state === 'held');

function WaitingJobs() {
  const { body } = useAsk<Page<Job>>({ path: '/api/v1/jobs', query: { limit: 50 } }, SELDOM_MS);
  const open = (body?.items ?? []).filter((job) => job.ended_at === null);
  const waiting = open.filter(waitsForSomebody);
  const runs = open.length - waiting.length;
  return (
    <Panel title={`Jobs that wait for you: ${waiting.length}`} beside={<a href={to(['jobs'])}>All</a>}>
      <ul className="plain">
        {waiting.map((job) => (
          <li key={job.id}>
            <a href={to(['jobs', job.id])}>{job.name}</a>: {job.why || job.state}
          </li>
        ))}
      </ul>
      <Empty>{runs > 0 ? `${plural(runs, 'other job')} at work.` : 'No other job is at work.'}</Empty>
    </Panel>
  );
}

function Backup() {
  const { body, problem } = useAsk<Backups>({ path: '/api/v1/backups' }, SELDOM_MS);
  return (
    <Panel title="Backup" beside={<a href={to(['backups'])}>More</a>}>
      {problem && <Empty>{problem.kind === 'no-depot' ? 'No backup is made: no depot is set up.' : problem.message}</Empty>}
      {body && !body.depot && <Empty>No backup is made: no depot is set up.</Empty>}
      {body?.depot && (
        <p>
          {body.last_passed ? (
            <>
              Last restored for a trial <Ago at={body.last_passed.at} />.
            </>
          ) : (
            <Badge tone="warn">Never restored yet</Badge>
          )}{' '}
          {body.restorable ? (
            <>
              Everything up to <Ago at={body.restorable} /> can be restored.
            </>
          ) : (
            <Badge tone="bad">No restore point</Badge>
          )}{' '}
          {(body.trouble || !!body.problems?.length) && <Badge tone="bad">The backup has a problem</Badge>}
        </p>
      )}
    </Panel>
  );
}
