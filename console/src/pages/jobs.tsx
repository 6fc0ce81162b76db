/** The job list, and the details of a job with its per-device executions. */

import { request, shellQuote } from '../api/client';
import { useQuery } from '../api/hooks';
import { usePages } from '../api/pages';
import type { Job, JobExecution } from '../api/types';
import { actorName, count, plural } from '../format';
import { to, useQueryParam } from '../route';
import { usePermissions } from '../session';
import type { Tone } from '../ui/basics';
import { Action, Badge, ErrorMessage, Panel, PropertyList, RelativeTime, View } from '../ui/basics';
import type { Column } from '../ui/table';
import { emptyText, Table } from '../ui/table';

const STATES = ['done', 'working', 'sent', 'waiting', 'refused', 'failed', 'missed', 'cancelled'];
const RETRYABLE = new Set(['refused', 'failed', 'missed', 'cancelled']);
const TONES: Record<string, Tone> = { running: 'busy', addressing: 'busy', paused: 'warn', held: 'warn', stopped: 'bad' };

const REASONS: Record<string, string> = { turn: 'queued', window: 'outside the window', unseen: 'not read yet', seen: 'read', step: 'in progress', soak: 'soaking', proved: 'confirmed', already: 'already current', device: 'rejected by the device', crowded: 'too many jobs', silent: 'timed out', person: 'stopped or replaced' };

const reasonText = (reason: string) => REASONS[reason] ?? reason.replace('-', ' ');

function stateBadge({ state, counts: { done = 0 }, addressed, partial, unknown }: Job) {
  if (partial && state !== 'addressing') return <Badge tone={state === 'stopped' ? 'bad' : 'warn'}>{state}, partial counts</Badge>;
  if (state !== 'ended') return <Badge tone={TONES[state] ?? 'plain'}>{state === 'addressing' ? 'selecting devices' : state}</Badge>;
  if (done === addressed && unknown > 0) return <Badge tone="warn">ended, {count(unknown)} not registered</Badge>;
  if (addressed === 0) return <Badge>ended, no devices</Badge>;
  if (done === addressed) return <Badge tone="good">ended</Badge>;
  return <Badge tone={done === 0 ? 'bad' : 'warn'}>ended, {count(addressed - done)} not done</Badge>;
}

export const JOB_COLUMNS: Column<Job>[] = [
  { title: 'Job', cell: ({ id, name }) => <a href={to(['jobs', id])}>{name}</a> },
  { title: 'State', cell: stateBadge },
  { title: 'Devices', cell: (job) => <JobProgress job={job} /> },
  { title: 'Done', cell: ({ counts, addressed }) => `${count(counts.done ?? 0)} of ${count(addressed)}`, isNumeric: true },
  { title: 'Started', cell: ({ created_at }) => <RelativeTime at={created_at} /> },
];

export function Jobs() {
  const apiRequest = { path: '/api/v1/jobs', query: { limit: 100, partial: true } };
  const can = usePermissions();
  const jobs = usePages<Job>(apiRequest, 3_000);
  return (
    <View
      title="Jobs"
      tools={
        can('twins:write') && (
          <a className="button main" href={to(['jobs', 'new'])}>
            New job
          </a>
        )
      }
      apiRequest={apiRequest}
      command="holdfast job list"
      problem={jobs.problem}
    >
      {(jobs.rows.length > 0 || !jobs.isLoading) && (
        <Table
          label="Jobs"
          rows={jobs.rows}
          id={({ id }) => id}
          more={jobs.more}
          empty={emptyText(jobs, 'No jobs yet.')}
          columns={JOB_COLUMNS}
        />
      )}
    </View>
  );
}

/** A stacked bar of execution states, with a text alternative for screen readers. */
export const JobProgress = ({ job: { counts, addressed } }: { job: Job }) => {
  const present = STATES.filter((state) => counts[state]);
  const summary = present.map((state) => `${counts[state] ?? 0} ${state}`).join(', ');
  return (
    <span className="states" role="img" aria-label={summary || 'no devices'} title={summary}>
      {present.map((state) => (
        <i key={state} className={state} style={{ flexGrow: (counts[state] ?? 0) / Math.max(1, addressed) }} />
      ))}
    </span>
  );
};

export function JobView({ id }: { id: string }) {
  const can = usePermissions();
  const [state, setState] = useQueryParam('state');
  const path = `/api/v1/jobs/${encodeURIComponent(id)}`;
  const { body: job, problem, refresh } = useQuery<Job>({ path, query: { partial: true } }, 2_000);
  const control = (what: string) => request({ method: 'POST', path: `${path}/${what}` }).then(refresh);
  const states = [...RETRYABLE].filter((each) => job?.counts[each] && (!state || state === each));
  const devicesIn = (states: string[]) => plural(states.reduce((sum, each) => sum + (job?.counts[each] ?? 0), 0), 'device');
  const retried = devicesIn(states);
  const unfinished = `${job?.partial ? 'at least ' : ''}${devicesIn(['working', 'sent', 'waiting'])}`;
  const retry = async () => {
    const { body } = await request<Job>({ method: 'POST', path: `${path}/retry`, body: { states } });
    location.hash = to(['jobs', body.id]);
  };
  const isFinished = Boolean(job?.ended_at) || job?.state === 'stopped';
  // A configuration job is retried by applying the configuration again.
  const canRetry = isFinished && !job?.partial && states.length > 0 && !job?.do.configuration;
  return (
    <View
      title={job?.name ?? id}
      headerActions={job && stateBadge(job)}
      apiRequest={{ path }}
      command={`holdfast job show ${shellQuote(id)}`}
      problem={problem}
    >
      {job && (
        <>
          {job.why && <p role="status">{job.why}</p>}
          <div className="big">
            <JobProgress job={job} />
          </div>
          <ul className="legend" aria-label="Devices by state">
            {STATES.filter((each) => job.counts[each]).map((each) => (
              <li key={each}>
                <button type="button" className="quiet" aria-pressed={state === each} onClick={() => setState(state === each ? '' : each)}>
                  <i className={each} /> {count(job.counts[each] ?? 0)} {each}
                </button>
                <small>{reasons(job, each)}</small>
              </li>
            ))}
          </ul>
          {can('twins:write') && (
            <p className="bar">
              {!isFinished && job.state !== 'paused' && <Action action={() => control('pause')}>Pause</Action>}
              {job.state === 'paused' && (
                <Action action={() => control('resume')} confirmText={`The job will continue on ${unfinished}.`}>
                  Resume
                </Action>
              )}
              {job.state === 'held' && (
                <Action action={() => control('advance')} confirmText={`The next wave will start now, although its conditions are not met. Waiting: ${devicesIn(['waiting'])}.`}>
                  Start next wave
                </Action>
              )}
              {!isFinished && (
                <Action className="danger" action={() => control('stop')} confirmText={`The job will be cancelled on ${unfinished}. It cannot be resumed.`}>
                  Stop
                </Action>
              )}
              {canRetry && (
                <Action action={retry} confirmText={`A new job will retry the operation on ${retried}: ${states.join(', ')}.`}>
                  Retry
                </Action>
              )}
            </p>
          )}
          <JobExecutions id={id} state={state} />
          <PropertyList
            properties={[
              ['Devices', job.where === true ? 'all' : (job.where ?? plural(job.addressed, 'device'))],
              ...(job.unknown > 0 ? [['Not registered', plural(job.unknown, 'id')] as [string, string]] : []),
              ['Operation', <code key="do">{JSON.stringify(job.do)}</code>],
              ['Started', <RelativeTime key="at" at={job.created_at} />],
              ['Created by', actorName(job.by)],
              [job.ended_at ? 'Ended' : 'Deadline', <RelativeTime key="until" at={job.ended_at ?? job.until} />],
            ]}
          />
        </>
      )}
    </View>
  );
}

const reasons = (job: Job, state: string) =>
  Object.entries(job.reasons)
    .filter(([reason, many]) => many > 0 && reason.startsWith(`${state}/`))
    .map(([reason, many]) => `${count(many)} ${reasonText(reason.slice(state.length + 1))}`)
    .join(', ');

function JobExecutions({ id, state }: { id: string; state: string }) {
  const path = `/api/v1/jobs/${encodeURIComponent(id)}/devices`;
  const executions = usePages<JobExecution>({ path, query: { state, limit: 200 } }, 3_000);
  return (
    <Panel
      title={state ? `Devices: ${state}` : 'Devices'}
      headerActions={
        <button type="button" onClick={executions.refresh}>
          Refresh
        </button>
      }
    >
      <ErrorMessage problem={executions.problem} />
      <Table
        label="Job executions"
        rows={executions.rows}
        id={({ device }) => device}
        more={executions.more}
        empty={emptyText(executions, 'No devices.')}
        columns={[
          { title: 'Device', cell: ({ device }) => <a href={to(['devices', device])}>{device}</a> },
          { title: 'State', cell: ({ state }) => state },
          { title: 'Reason', cell: ({ why }) => reasonText(why) },
          { title: 'Since', cell: ({ since }) => <RelativeTime at={since} /> },
          { title: 'Response', cell: ({ detail }) => detail },
        ]}
      />
    </Panel>
  );
}
