/** Jobs: one thing for many devices, and what became of it on each. */

import { ask, word } from '../api/ask';
import { useAsk } from '../api/hooks';
import { usePages } from '../api/pages';
import type { Job, Share } from '../api/types';
import { count, plural } from '../format';
import { to, useWord } from '../route';
import { useMay } from '../session';
import type { Tone } from '../ui/basics';
import { Action, Ago, Badge, Facts, Panel, Trouble, View } from '../ui/basics';
import { emptyText, Table } from '../ui/table';

const STATES = ['done', 'working', 'sent', 'waiting', 'refused', 'failed', 'missed', 'cancelled'];
const AGAIN = new Set(['refused', 'failed', 'missed', 'cancelled']);
const TONES: Record<string, Tone> = { running: 'busy', addressing: 'busy', paused: 'warn', held: 'warn', stopped: 'bad' };

function stateBadge({ state, counts: { done = 0 }, addressed, partial, unknown }: Job) {
  if (partial && state !== 'addressing') return <Badge tone={state === 'stopped' ? 'bad' : 'warn'}>{state}, partial counts</Badge>;
  if (state !== 'ended') return <Badge tone={TONES[state] ?? 'plain'}>{state}</Badge>;
  if (done === addressed && unknown > 0) return <Badge tone="warn">ended, {count(unknown)} not registered</Badge>;
  if (addressed === 0) return <Badge>ended, no devices</Badge>;
  if (done === addressed) return <Badge tone="good">ended</Badge>;
  return <Badge tone={done === 0 ? 'bad' : 'warn'}>ended, {count(addressed - done)} not done</Badge>;
}

export function Jobs() {
  const asked = { path: '/api/v1/jobs', query: { limit: 100, partial: true } };
  const may = useMay();
  const jobs = usePages<Job>(asked, 3_000);
  return (
    <View
      title="Jobs"
      beside={
        may('twins:write') && (
          <a className="button" href={to(['jobs', 'new'])}>
            New job
          </a>
        )
      }
      asked={asked}
      command="holdfast job list"
      problem={jobs.problem}
    >
      <p className="bar">
        <button type="button" onClick={jobs.again}>
          Refresh
        </button>
      </p>
      {(jobs.rows.length > 0 || !jobs.isLoading) && (
        <Table
          label="Jobs"
          rows={jobs.rows}
          id={({ id }) => id}
          more={jobs.more}
          empty={emptyText(jobs, 'No job has been run yet.')}
          columns={[
            { title: 'Job', cell: ({ id, name }) => <a href={to(['jobs', id])}>{name}</a> },
            { title: 'State', cell: stateBadge },
            { title: 'Devices', cell: (job) => <States job={job} /> },
            { title: 'Done', cell: ({ counts, addressed }) => `${count(counts.done ?? 0)} of ${count(addressed)}`, isFigure: true },
            { title: 'Started', cell: ({ created_at }) => <Ago at={created_at} /> },
          ]}
        />
      )}
    </View>
  );
}

/** Each state with its share of the length; in words for who does not see it. */
const States = ({ job: { counts, addressed } }: { job: Job }) => {
  const present = STATES.filter((state) => counts[state]);
  const words = present.map((state) => `${counts[state] ?? 0} ${state}`).join(', ');
  return (
    <span className="states" role="img" aria-label={words || 'no devices'} title={words}>
      {present.map((state) => (
        <i key={state} className={state} style={{ flexGrow: (counts[state] ?? 0) / Math.max(1, addressed) }} />
      ))}
    </span>
  );
};

export function JobView({ id }: { id: string }) {
  const may = useMay();
  const [state, setState] = useWord('state');
  const path = `/api/v1/jobs/${encodeURIComponent(id)}`;
  const { body: job, problem, again } = useAsk<Job>({ path, query: { partial: true } }, 2_000);
  const steer = (what: string) => ask({ method: 'POST', path: `${path}/${what}` }).then(again);
  const states = [...AGAIN].filter((each) => job?.counts[each] && (!state || state === each));
  const devicesIn = (states: string[]) => plural(states.reduce((sum, each) => sum + (job?.counts[each] ?? 0), 0), 'device');
  const retried = devicesIn(states);
  const unfinished = `${job?.partial ? 'at least ' : ''}${devicesIn(['working', 'sent', 'waiting'])}`;
  const retry = async () => {
    const { body } = await ask<Job>({ method: 'POST', path: `${path}/retry`, body: { states } });
    location.hash = to(['jobs', body.id]);
  };
  const isOver = Boolean(job?.ended_at) || job?.state === 'stopped';
  // A configuration is rolled out again by putting it again.
  const canRetry = isOver && !job?.partial && states.length > 0 && !job?.do.configuration;
  return (
    <View
      title={job?.name ?? id}
      beside={job && stateBadge(job)}
      asked={{ path }}
      command={`holdfast job show ${word(id)}`}
      problem={problem}
    >
      {job && (
        <>
          {job.why && <p role="status">{job.why}</p>}
          <div className="big">
            <States job={job} />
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
          {may('twins:write') && (
            <p className="bar">
              {!isOver && job.state !== 'paused' && <Action work={() => steer('pause')}>Pause</Action>}
              {job.state === 'paused' && (
                <Action work={() => steer('resume')} sure={`The job continues on ${unfinished}.`}>
                  Resume
                </Action>
              )}
              {job.state === 'held' && (
                <Action work={() => steer('advance')} sure={`The next wave opens now, although its conditions are not met. Waiting: ${devicesIn(['waiting'])}.`}>
                  Open the next wave
                </Action>
              )}
              {!isOver && (
                <Action className="danger" work={() => steer('stop')} sure={`The job is cancelled on ${unfinished}. It cannot be resumed.`}>
                  Stop
                </Action>
              )}
              {canRetry && (
                <Action work={retry} sure={`A new job repeats this one on ${retried}: ${states.join(', ')}.`}>
                  Retry
                </Action>
              )}
            </p>
          )}
          <Shares id={id} state={state} />
          <Facts
            facts={[
              ['Devices', job.where === true ? 'all' : (job.where ?? plural(job.addressed, 'device'))],
              ...(job.unknown > 0 ? [['Not registered', plural(job.unknown, 'id')] as [string, string]] : []),
              ['Operation', <code key="do">{JSON.stringify(job.do)}</code>],
              ['Started', <Ago key="at" at={job.created_at} />],
              ['By', job.by],
              [job.ended_at ? 'Ended' : 'Ends', <Ago key="until" at={job.ended_at ?? job.until} />],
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
    .map(([reason, many]) => `${count(many)} ${reason.slice(state.length + 1)}`)
    .join(', ');

function Shares({ id, state }: { id: string; state: string }) {
  const path = `/api/v1/jobs/${encodeURIComponent(id)}/devices`;
  const shares = usePages<Share>({ path, query: { state, limit: 200 } }, 3_000);
  return (
    <Panel
      title={state ? `Devices: ${state}` : 'Devices'}
      beside={
        <button type="button" onClick={shares.again}>
          Refresh
        </button>
      }
    >
      <Trouble problem={shares.problem} />
      <Table
        label="Devices of the job"
        rows={shares.rows}
        id={({ device }) => device}
        more={shares.more}
        empty={emptyText(shares, 'None.')}
        columns={[
          { title: 'Device', cell: ({ device }) => <a href={to(['devices', device])}>{device}</a> },
          { title: 'State', cell: ({ state }) => state },
          { title: 'Reason', cell: ({ why }) => why },
          { title: 'Since', cell: ({ since }) => <Ago at={since} /> },
          { title: 'Response', cell: ({ detail }) => detail },
        ]}
      />
    </Panel>
  );
}
