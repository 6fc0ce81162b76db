/** Jobs: one thing for many devices, and what became of it on each. */

import { useState } from 'react';

import type { Asked } from '../api/ask';
import { ask, word } from '../api/ask';
import { useAsk, useDo, useSettled } from '../api/hooks';
import { usePages } from '../api/pages';
import type { Job, Page, Share } from '../api/types';
import { count, plural } from '../format';
import { replace, to, useRoute, useWord } from '../route';
import { useMay } from '../session';
import type { Tone } from '../ui/basics';
import { Action, Ago, Badge, Choice, Facts, Field, Panel, Trouble, View } from '../ui/basics';
import { Table } from '../ui/table';
import { Where } from '../ui/where';
import { asJson } from './device/messages';

const STATES = ['done', 'working', 'sent', 'waiting', 'refused', 'failed', 'missed', 'cancelled'];
const AGAIN = new Set(['refused', 'failed', 'missed', 'cancelled']);
const TONES: Record<string, Tone> = { running: 'busy', addressing: 'busy', paused: 'warn', held: 'warn', stopped: 'bad' };

const stateBadge = ({ state }: Job) => <Badge tone={TONES[state] ?? 'good'}>{state}</Badge>;

export function Jobs() {
  const asked = { path: '/api/v1/jobs', query: { limit: 100 } };
  const may = useMay();
  const { body, problem } = useAsk<Page<Job>>(asked, 3_000);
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
      problem={problem}
    >
      {body && (
        <Table
          label="Jobs"
          rows={body.items}
          id={({ id }) => id}
          empty="No job has been run yet."
          columns={[
            { title: 'Job', cell: ({ id, name }) => <a href={to(['jobs', id])}>{name}</a> },
            { title: 'State', cell: stateBadge },
            { title: 'Devices', cell: (job) => <States job={job} /> },
            { title: 'Done', cell: ({ counts, addressed }) => `${count(counts.done ?? 0)} of ${count(addressed)}`, isFigure: true },
            { title: 'Begun', cell: ({ created_at }) => <Ago at={created_at} /> },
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
  const { body: job, problem, again } = useAsk<Job>({ path }, 2_000);
  const steer = (what: string) => ask({ method: 'POST', path: `${path}/${what}` }).then(again);
  const retry = async () => {
    const states = state ? [state] : [...AGAIN].filter((state) => job?.counts[state]);
    const { body } = await ask<Job>({ method: 'POST', path: `${path}/retry`, body: { states } });
    location.hash = to(['jobs', body.id]);
  };
  const isOver = Boolean(job?.ended_at) || job?.state === 'stopped';
  const canRetry = isOver && job && [...AGAIN].some((each) => job.counts[each] && (!state || state === each));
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
              {job.state === 'paused' && <Action work={() => steer('resume')}>Resume</Action>}
              {job.state === 'held' && <Action work={() => steer('advance')}>Open the next wave</Action>}
              {!isOver && (
                <Action className="danger" work={() => steer('stop')} sure="Devices that have not begun are left as they are. A stopped job does not go on.">
                  Stop
                </Action>
              )}
              {canRetry && <Action work={retry}>{state ? `Try again the ${state}` : 'Try again what did not work'}</Action>}
            </p>
          )}
          <Shares id={id} state={state} />
          <Facts
            facts={[
              ['Devices', job.where ?? plural(job.addressed, 'device')],
              ['Does', <code key="do">{JSON.stringify(job.do)}</code>],
              ['Begun', <Ago key="at" at={job.created_at} />],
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
          Look again
        </button>
      }
    >
      <Trouble problem={shares.problem} />
      <Table
        label="Devices of the job"
        rows={shares.rows}
        id={({ device }) => device}
        more={shares.more}
        empty={shares.isLoading ? 'Looking …' : 'None.'}
        columns={[
          { title: 'Device', cell: ({ device }) => <a href={to(['devices', device])}>{device}</a> },
          { title: 'State', cell: ({ state }) => state },
          { title: 'Why', cell: ({ why }) => why },
          { title: 'Since', cell: ({ since }) => <Ago at={since} /> },
          { title: 'Said', cell: ({ detail }) => detail },
        ]}
      />
    </Panel>
  );
}

const WORKS = [
  ['desired', 'set desired properties'],
  ['tags', 'set tags'],
  ['method', 'call a method'],
  ['message', 'queue a message'],
  ['enabled', 'enable'],
  ['disabled', 'disable'],
] as const;

type Work = (typeof WORKS)[number][0];

const HINTS: Partial<Record<Work, string>> = {
  desired: '{"interval": 60}',
  tags: '{"site": "north"}',
  method: 'reboot',
  message: '{"text": "hello"}',
};

function done(work: Work, text: string): Record<string, unknown> {
  switch (work) {
    case 'desired':
    case 'tags':
      return { [work]: asJson(text) };
    case 'method':
      return { method: { name: text } };
    case 'message':
      return { message: { body: asJson(text) } };
    default:
      return { status: work };
  }
}

/** Without the waves: those stand in a file. */
function command(where: string, devices: string[], work: Work, text: string): string {
  const whom = devices.length > 0 ? '--devices FILE' : `--where ${word(where || 'TRUE')}`;
  const what = work in HINTS ? `--${work} ${word(text.trim() || (HINTS[work] ?? ''))}` : `--status ${work}`;
  return `holdfast job run ${whom} ${what}`;
}

interface Rehearsal {
  addressed: number;
  unreachable_now: number;
  sample: string[];
  unknown: string[];
}

export function NewJob() {
  const { query } = useRoute();
  const [where, setWhere] = useWord('where');
  const devices = query.get('devices')?.split(',').filter(Boolean) ?? [];
  const [work, setWork] = useState<Work>('desired');
  const [text, setText] = useState('');
  const [name, setName] = useState('');
  const [isCareful, setCareful] = useState(true);
  const needsText = work in HINTS;
  const whom = devices.length > 0 ? { devices } : { where: where || 'TRUE' };
  const job = (text: string) => ({
    name: name || (WORKS.find(([each]) => each === work)?.[1] ?? work),
    ...whom,
    do: done(work, text),
    ...(isCareful && {
      waves: [{ share: '1%', min: 10 }, { share: '100%' }],
      next: { done: '95%' },
      stop: { bad: '3%', at_least: 5 },
    }),
  });
  const asked: Asked = { method: 'POST', path: '/api/v1/jobs', body: job(text) };
  const settled = useSettled(text);
  const isReady = !needsText || text.trim() !== '';
  const rehearsal = useAsk<Rehearsal>(
    isReady && settled.trim() === text.trim() ? { ...asked, body: { ...job(settled), name: 'trial' }, query: { dry_run: true } } : null,
  );
  const begin = useDo(async () => {
    const { body } = await ask<Job>(asked);
    replace(to(['jobs', body.id]));
  });
  return (
    <View title="New job" asked={asked} command={command(where, devices, work, text)}>
      {devices.length > 0 ? (
        <p>
          For {plural(devices.length, 'device')}: {devices.slice(0, 10).join(', ')}
          {devices.length > 10 && ' …'}
        </p>
      ) : (
        <Where key={where} value={where} set={setWhere} />
      )}
      <form
        className="stack"
        onSubmit={(event) => {
          event.preventDefault();
          void begin.run();
        }}
      >
        <Choice label="What is done" value={work} among={WORKS} set={(value) => setWork(value as Work)} />
        {needsText && (
          <Field label={work === 'method' ? 'Method' : 'What'} hint={`For example ${HINTS[work] ?? ''}`}>
            <textarea rows={work === 'method' ? 1 : 4} value={text} onChange={(event) => setText(event.target.value)} spellCheck={false} required />
          </Field>
        )}
        <Field label="Name" hint="By which you will find it">
          <input value={name} onChange={(event) => setName(event.target.value)} />
        </Field>
        <label>
          <input type="checkbox" checked={isCareful} onChange={(event) => setCareful(event.target.checked)} /> On 1 % of the
          devices first, and stop if more than 3 % fail
        </label>
        {rehearsal.body && !rehearsal.problem && (
          <p role="status">
            <strong>{plural(rehearsal.body.addressed, 'device')}</strong>, {count(rehearsal.body.unreachable_now)} of them away
            now: {rehearsal.body.sample.slice(0, 5).join(', ')}
            {rehearsal.body.addressed > 5 && ' …'}
          </p>
        )}
        <Trouble problem={begin.problem ?? rehearsal.problem} />
        <footer>
          <button className="main" disabled={begin.isBusy || !isReady || rehearsal.body?.addressed === 0}>
            Begin
          </button>
        </footer>
      </form>
    </View>
  );
}
