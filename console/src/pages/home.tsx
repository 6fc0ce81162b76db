/** The home page: cluster problems, failing destinations, open alarms by severity, and jobs that need attention. */

import type { OpenAlarms } from '../api/counts';
import { openAlarms } from '../api/counts';
import type { Told } from '../api/hooks';
import { useAsk, usePoll } from '../api/hooks';
import type { Backups, Cluster, Job, Page } from '../api/types';
import { count, moment, plural, span } from '../format';
import { tenant, to } from '../route';
import { useMay, useSession } from '../session';
import { Ago, Badge, Code, Empty, Panel, Trouble, View } from '../ui/basics';
import { byUrgency, severityTone, stateOfAlarm } from './alarms';
import type { DestinationHealth } from './destinations';
import { useDestinationHealth } from './destinations';
import { History } from './history';

const OFTEN_MS = 5_000;
const SELDOM_MS = 15_000;
const ALARMS_SHOWN = 8;
/** All that the server retains: an old job may still be paused. */
const JOBS_MAX = 1_000;

const loadAlarms = async (signal: AbortSignal) => ({ body: await openAlarms(signal) });

export function Home() {
  const may = useMay();
  // A token of one tenant sees nothing of the nodes.
  const seesCluster = may('cluster:read');
  const asked = { path: seesCluster ? '/api/v1/cluster' : '/api/v1/alarms' };
  const cluster = useAsk<Cluster>(seesCluster ? asked : null, OFTEN_MS);
  const alarms = usePoll('alarms', loadAlarms, OFTEN_MS);
  return (
    <View title="Home" asked={asked} command={seesCluster ? 'holdfast cluster status' : 'holdfast alarm list'} problem={cluster.problem}>
      <Status cluster={cluster} alarms={alarms} />
      <div className="columns">
        <AlarmPanel alarms={alarms} />
        <WaitingJobs />
        {seesCluster && may('backup:read') && <Backup />}
      </div>
      {seesCluster && <History />}
    </View>
  );
}

interface Finding {
  isCritical: boolean;
  text: string;
}

const alarmCount = ({ severity, alarms: { length }, isComplete }: OpenAlarms) =>
  `${isComplete ? '' : 'at least '}${plural(length, `${severity} alarm`)}`;

/** Everything that rules out "all is well", including what could not be determined. Critical findings come first. */
function findings(cluster: Told<Cluster>, alarms: Told<OpenAlarms[]>, destinations: DestinationHealth): Finding[] {
  const found: Finding[] = [];
  const add = (isCritical: boolean, text: string) => found.push({ isCritical, text });
  for (const open of alarms.body ?? []) {
    if (open.alarms.length > 0) add(open.severity === 'critical', alarmCount(open));
    else if (!open.isComplete) add(false, `${open.severity} alarms unknown`);
  }
  const worries = cluster.body?.worries ?? [];
  const serious = worries.filter((worry) => worry.serious).length;
  if (serious > 0) add(true, plural(serious, 'cluster problem'));
  if (worries.length > serious) add(false, plural(worries.length - serious, 'cluster warning'));
  if (destinations.failing.length > 0) add(true, plural(destinations.failing.length, 'failing destination'));
  if (destinations.isUnknown) add(false, 'destination status unknown');
  if (cluster.problem) add(true, 'cluster status unknown');
  if (alarms.problem) add(true, 'alarm status unknown');
  return found.sort((a, b) => Number(b.isCritical) - Number(a.isCritical));
}

function Status({ cluster, alarms }: { cluster: Told<Cluster>; alarms: Told<OpenAlarms[]> }) {
  const tenantName = useSession().tenant ?? (tenant() || 'default');
  const destinations = useDestinationHealth(OFTEN_MS);
  const found = findings(cluster, alarms, destinations);
  const isLoading = cluster.isLoading || alarms.isLoading || destinations.isLoading;
  const tone = found[0]?.isCritical ? 'bad' : found.length > 0 ? 'warn' : isLoading ? 'loading' : 'good';
  const summary = found.map(({ text }) => text).join(', ');
  const quiet = isLoading ? 'Loading …' : cluster.body ? 'No cluster problems and no open alarms.' : 'No open alarms.';
  const { worries = [], nodes = [], shards = [] } = cluster.body ?? {};
  const led = shards.filter((shard) => shard.leader !== null).length;
  return (
    <section className={`verdict ${tone}`} aria-label="State">
      <p className="sentence" role="status">
        {summary ? `${summary.charAt(0).toUpperCase()}${summary.slice(1)}.` : quiet}
      </p>
      <p>
        {cluster.body && !cluster.problem && `${plural(nodes.length, 'node')}, ${led} of ${shards.length} shards served. `}
        Tenant: {tenantName}.
      </p>
      {destinations.failing.length > 0 && (
        <ul className="worries" aria-label="Failing destinations">
          {destinations.failing.map(({ name, error }) => (
            <li key={name}>
              <Badge tone="bad">Critical</Badge>
              <div>
                <strong>Delivery to {name} fails</strong>
                <br />
                {error}
              </div>
            </li>
          ))}
        </ul>
      )}
      {worries.length > 0 && (
        <ul className="worries">
          {worries.map((worry) => (
            <li key={worry.what}>
              <Badge tone={worry.serious ? 'bad' : 'warn'}>{worry.serious ? 'Critical' : 'Warning'}</Badge>
              <div>
                <strong>{worry.what}</strong>
                {worry.since && (
                  <time dateTime={worry.since} title={moment(worry.since)}>
                    {` for ${span(cluster.at - Date.parse(worry.since))}`}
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

function AlarmPanel({ alarms: { body, problem } }: { alarms: Told<OpenAlarms[]> }) {
  const open = (body ?? []).flatMap(({ alarms }) => alarms).sort(byUrgency);
  const isComplete = body?.every(({ isComplete }) => isComplete);
  const title = body && !problem ? `Open alarms: ${isComplete ? '' : 'at least '}${count(open.length)}` : 'Open alarms';
  return (
    <Panel title={title} beside={<a href={to(['alarms'])}>All</a>}>
      <Trouble problem={problem} />
      {isComplete && !problem && open.length === 0 && <Empty>No alarm is open.</Empty>}
      <ul className="plain">
        {open.slice(0, ALARMS_SHOWN).map((alarm) => (
          <li key={alarm.id}>
            <Badge tone={severityTone(alarm.severity)}>{alarm.severity}</Badge>{' '}
            <a href={to(['alarms', alarm.id])}>{alarm.rule}</a> at {alarm.group ?? alarm.device}, {stateOfAlarm(alarm)}{' '}
            <Ago at={alarm.since} />
          </li>
        ))}
      </ul>
      {open.length > ALARMS_SHOWN && (
        <p className="bar">
          {body?.map(
            (each) =>
              each.alarms.length > 0 && (
                <a key={each.severity} href={to(['alarms'], { severity: each.severity })}>
                  {alarmCount(each)}
                </a>
              ),
          )}
        </p>
      )}
    </Panel>
  );
}

/** Jobs that go on by themselves are no concern of anybody's. */
export const waitsForSomebody = (job: Job) => job.ended_at === null && (job.state === 'paused' || job.state === 'held');

function WaitingJobs() {
  const { body, problem } = useAsk<Page<Job>>({ path: '/api/v1/jobs', query: { limit: JOBS_MAX, partial: true } }, SELDOM_MS);
  const open = (body?.items ?? []).filter((job) => job.ended_at === null);
  const waiting = open.filter(waitsForSomebody);
  const runs = open.length - waiting.length;
  return (
    <Panel title={body && !problem ? `Paused or held jobs: ${waiting.length}` : 'Paused or held jobs'} beside={<a href={to(['jobs'])}>All</a>}>
      <Trouble problem={problem} />
      <ul className="plain">
        {waiting.map((job) => (
          <li key={job.id}>
            <a href={to(['jobs', job.id])}>{job.name}</a>: {job.why || job.state}
          </li>
        ))}
      </ul>
      {body && !problem && <Empty>{runs > 0 ? `${plural(runs, 'job')} running.` : 'No job is running.'}</Empty>}
    </Panel>
  );
}

function Backup() {
  const { body, problem } = useAsk<Backups>({ path: '/api/v1/backups' }, SELDOM_MS);
  return (
    <Panel title="Backup" beside={<a href={to(['backups'])}>More</a>}>
      {problem && <Empty>{problem.kind === 'no-depot' ? 'No backup location is configured.' : problem.message}</Empty>}
      {body && !body.depot && <Empty>No backup location is configured.</Empty>}
      {body?.depot && (
        <p>
          {body.last_passed ? (
            <>
              Last successful restore drill <Ago at={body.last_passed.at} />.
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
