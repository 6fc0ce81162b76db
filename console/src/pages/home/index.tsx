/** The home page: headline figures, cluster problems, failing destinations, the archive, open alarms by severity, and jobs that need attention. */

import type { OpenAlarms } from '../../api/counts';
import { openAlarms } from '../../api/counts';
import type { QueryResult } from '../../api/hooks';
import { usePoll, useQuery } from '../../api/hooks';
import type { Cluster, Job, Page } from '../../api/types';
import { count, dateTime, plural, span } from '../../format';
import { tenant, to } from '../../route';
import { useImplicitTenant, usePermissions, useSession } from '../../session';
import { useTimeRange } from '../../time-range';
import { TimePicker } from '../../ui/time-picker';
import { Badge, Code, Empty, ErrorMessage, Panel, RelativeTime, View } from '../../ui/basics';
import { alarmState, byUrgency, severityTone } from '../alarms/model';
import type { DestinationHealth } from '../destinations';
import { useDestinationHealth } from '../destinations';
import { ClusterCharts } from '../history';
import { JobProgress } from '../jobs';
import type { HistoryIssue } from './history-issues';
import { useHistoryIssues } from './history-issues';
import { Tiles } from './tiles';

const POLL_MS = 5_000;
const SLOW_POLL_MS = 15_000;
const ALARMS_SHOWN = 8;
/** All that the server retains: an old job may still be paused. */
const JOBS_MAX = 1_000;

const loadAlarms = async (signal: AbortSignal) => ({ body: await openAlarms(signal) });

export function Home() {
  const can = usePermissions();
  // A tenant-scoped token cannot read the cluster status.
  const canReadCluster = can('cluster:read');
  const apiRequest = { path: canReadCluster ? '/api/v1/cluster' : '/api/v1/alarms' };
  const cluster = useQuery<Cluster>(canReadCluster ? apiRequest : null, POLL_MS);
  const alarms = usePoll('alarms', loadAlarms, POLL_MS);
  const range = useTimeRange('-1h');
  return (
    <View title="Home" headerActions={<span className="dim">Fleet overview</span>} tools={canReadCluster && <TimePicker range={range} />} apiRequest={apiRequest} command={canReadCluster ? 'holdfast status' : 'holdfast alarm list'} problem={cluster.problem}>
      <Status cluster={cluster} alarms={alarms} />
      <Tiles alarms={alarms} cluster={cluster} />
      {canReadCluster && <ClusterCharts range={range} />}
      <div className="columns">
        <AlarmPanel alarms={alarms} />
        <WaitingJobs />
      </div>
    </View>
  );
}

interface Finding {
  isCritical: boolean;
  text: string;
}

const alarmCount = ({ severity, alarms: { length }, isComplete }: OpenAlarms) =>
  `${isComplete ? '' : 'at least '}${plural(length, `${severity} alarm`)}`;

/** All problems to report, including status that could not be determined. Critical findings come first. */
function findings(cluster: QueryResult<Cluster>, alarms: QueryResult<OpenAlarms[]>, destinations: DestinationHealth, history: HistoryIssue[]): Finding[] {
  const found: Finding[] = [];
  const add = (isCritical: boolean, text: string) => found.push({ isCritical, text });
  for (const open of alarms.body ?? []) {
    if (open.alarms.length > 0) add(open.severity === 'critical', alarmCount(open));
    else if (!open.isComplete) add(false, `${open.severity} alarms unknown`);
  }
  const issues = cluster.body?.health_issues ?? [];
  const serious = issues.filter((issue) => issue.serious).length;
  if (serious > 0) add(true, plural(serious, 'cluster problem'));
  if (issues.length > serious) add(false, plural(issues.length - serious, 'cluster warning'));
  if (destinations.failing.length > 0) add(true, plural(destinations.failing.length, 'failing destination'));
  if (destinations.isUnknown) add(false, 'destination status unknown');
  for (const { isCritical, name } of history) add(isCritical, name);
  if (cluster.problem) add(true, 'cluster status unknown');
  if (alarms.problem) add(true, 'alarm status unknown');
  return found.sort((a, b) => Number(b.isCritical) - Number(a.isCritical));
}

function Status({ cluster, alarms }: { cluster: QueryResult<Cluster>; alarms: QueryResult<OpenAlarms[]> }) {
  const implicit = useImplicitTenant();
  const tenantName = useSession().tenant ?? (tenant() || implicit);
  const destinations = useDestinationHealth(POLL_MS);
  const history = useHistoryIssues();
  const found = findings(cluster, alarms, destinations, history);
  const isLoading = cluster.isLoading || alarms.isLoading || destinations.isLoading;
  const tone = found[0]?.isCritical ? 'bad' : found.length > 0 ? 'warn' : isLoading ? 'loading' : 'good';
  const summary = found.map(({ text }) => text).join(', ');
  const healthyText = isLoading ? 'Loading …' : cluster.body ? 'No cluster problems and no open alarms.' : 'No open alarms.';
  const { health_issues: issues = [], nodes = [], shards = [] } = cluster.body ?? {};
  const led = shards.filter((shard) => typeof shard.leader === 'number').length;
  return (
    <section className={`verdict ${tone}`} aria-label="State">
      <p className="sentence" role="status">
        {summary ? `${summary.charAt(0).toUpperCase()}${summary.slice(1)}.` : healthyText}
      </p>
      <p>
        {cluster.body && !cluster.problem && `${plural(nodes.length, 'node')}, ${led} of ${shards.length} shards available. `}
        Tenant: {tenantName}.
      </p>
      {destinations.failing.length > 0 && (
        <ul className="issues" aria-label="Failing destinations">
          {destinations.failing.map(({ name, error }) => (
            <li key={name}>
              <Badge tone="bad">Critical</Badge>
              <div>
                <strong>Delivery to {name} is failing</strong>
                <br />
                {error}
              </div>
            </li>
          ))}
        </ul>
      )}
      {history.length > 0 && (
        <ul className="issues" aria-label="Archive and erasures">
          {history.map(({ isCritical, name, detail, href }) => (
            <li key={name}>
              <Badge tone={isCritical ? 'bad' : 'warn'}>{isCritical ? 'Critical' : 'Warning'}</Badge>
              <div>
                <a href={href}>
                  <strong>{`${name.charAt(0).toUpperCase()}${name.slice(1)}`}</strong>
                </a>
                <br />
                <Code text={detail} />
              </div>
            </li>
          ))}
        </ul>
      )}
      {issues.length > 0 && (
        <ul className="issues">
          {issues.map((issue) => (
            <li key={issue.what}>
              <Badge tone={issue.serious ? 'bad' : 'warn'}>{issue.serious ? 'Critical' : 'Warning'}</Badge>
              <div>
                <strong>{issue.what}</strong>
                {issue.since && (
                  <time dateTime={issue.since} title={dateTime(issue.since)}>
                    {` for ${span(cluster.at - Date.parse(issue.since))}`}
                  </time>
                )}
                <br />
                <Code text={issue.advice} />
              </div>
            </li>
          ))}
        </ul>
      )}
    </section>
  );
}

function AlarmPanel({ alarms: { body, problem } }: { alarms: QueryResult<OpenAlarms[]> }) {
  const open = (body ?? []).flatMap(({ alarms }) => alarms).sort(byUrgency);
  const isComplete = body?.every(({ isComplete }) => isComplete);
  const title = body && !problem ? `Open alarms: ${isComplete ? '' : 'at least '}${count(open.length)}` : 'Open alarms';
  return (
    <Panel title={title} headerActions={<a href={to(['alarms'])}>View all</a>}>
      <ErrorMessage problem={problem} />
      {isComplete && !problem && open.length === 0 && <Empty>There are no open alarms.</Empty>}
      <ul className="rows">
        {open.slice(0, ALARMS_SHOWN).map((alarm) => (
          <li key={alarm.id}>
            <Badge tone={severityTone(alarm.severity)}>{alarm.severity}</Badge>{' '}
            <span>
              <a href={to(['alarms', alarm.id])}>{alarm.rule}</a> on {alarm.group ?? alarm.device}, {alarmState(alarm)}
            </span>{' '}
            <RelativeTime at={alarm.since} />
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

/** Whether the job is paused or held. Running jobs need no operator action. */
export const needsOperator = (job: Job) => !job.ended_at && (job.state === 'paused' || (job.state === 'held' && !job.partial));

function WaitingJobs() {
  const { body, problem } = useQuery<Page<Job>>({ path: '/api/v1/jobs', query: { limit: JOBS_MAX, partial: true } }, SLOW_POLL_MS);
  const open = (body?.items ?? []).filter((job) => !job.ended_at);
  const waiting = open.filter(needsOperator);
  const runs = open.length - waiting.length;
  return (
    <Panel title={waiting.length > 0 && !problem ? `Paused or held jobs: ${waiting.length}` : 'Active jobs'} headerActions={<a href={to(['jobs'])}>View all</a>}>
      <ErrorMessage problem={problem} />
      <ul className="rows">
        {[...waiting, ...open.filter((job) => !needsOperator(job)).slice(0, ALARMS_SHOWN)].map((job) => (
          <li key={job.id}>
            <span>
              <a href={to(['jobs', job.id])}>{job.name}</a>: {job.partial ? 'progress unknown' : job.why || job.state}
            </span>
            <JobProgress job={job} />
          </li>
        ))}
      </ul>
      {body && !problem && <Empty>{runs > 0 ? `${plural(runs, 'job')} running.` : 'No jobs are running.'}</Empty>}
    </Panel>
  );
}
