/** Routes: their lag, their failures, and the records that their destinations rejected. */

import { useState } from 'react';

import { ask, word } from '../api/ask';
import { useAsk } from '../api/hooks';
import type { DeadLetter, DeadLetterPage, Page, RouteStatus } from '../api/types';
import { plural } from '../format';
import { to, useWord } from '../route';
import { useMay } from '../session';
import { Action, Ago, Badge, Dialog, Facts, Panel, Trouble, View } from '../ui/basics';
import { Table } from '../ui/table';

const REFRESH_MS = 5_000;

const figure = (value: number | null) => value?.toLocaleString() ?? 'unknown';

function State({ route }: { route: RouteStatus }) {
  if (route.last_error) return <Badge tone="bad">down</Badge>;
  if (route.behind === null || route.dead_letters === null) return <Badge>unknown</Badge>;
  return route.dead_letters ? <Badge tone="warn">dead letters</Badge> : <Badge tone="good">ok</Badge>;
}

export function Routes() {
  const asked = { path: '/api/v1/routes' };
  const { body, problem } = useAsk<Page<RouteStatus>>(asked, REFRESH_MS);
  return (
    <View title="Routes" asked={asked} command="holdfast route list" problem={problem}>
      {body && (
        <Table
          label="Routes"
          rows={body.items}
          id={({ name }) => name}
          empty="There are no routes."
          columns={[
            { title: 'Route', cell: ({ name }) => <a href={to(['routes', name])}>{name}</a> },
            { title: 'State', cell: (route) => <State route={route} /> },
            { title: 'Destination', cell: (route) => route.to },
            { title: 'Lag', cell: ({ behind }) => figure(behind), isFigure: true },
            { title: 'Missed', cell: ({ missed }) => figure(missed), isFigure: true },
            { title: 'Dead letters', cell: ({ dead_letters }) => figure(dead_letters), isFigure: true },
            { title: 'Last delivery', cell: ({ last_success_at }) => <Ago at={last_success_at} /> },
          ]}
        />
      )}
    </View>
  );
}

export function RouteView({ name }: { name: string }) {
  const asked = { path: `/api/v1/routes/${encodeURIComponent(name)}` };
  const { body, problem } = useAsk<RouteStatus>(asked, REFRESH_MS);
  return (
    <View title={name} asked={asked} command={`holdfast route show ${word(name)}`} problem={problem}>
      {body && (
        <>
          <Facts
            facts={[
              ['State', <State key="state" route={body} />],
              ['Last error', body.last_error ?? 'none'],
              ['Feed', body.feed],
              ['Condition', body.where ?? 'none'],
              ['Destination', body.to],
              ['Lag', figure(body.behind)],
              ['Sent', figure(body.sent)],
              ['Skipped', figure(body.refused)],
              ['Condition not evaluated', figure(body.unevaluated)],
              ['Missed through retention', figure(body.missed)],
              ['Dead letters', figure(body.dead_letters)],
              ['Dropped from a full list', figure(body.dead_letters_dropped)],
            ]}
          />
          <DeadLetters path={`${asked.path}/dead-letters`} />
        </>
      )}
    </View>
  );
}

function DeadLetters({ path }: { path: string }) {
  const mayChange = useMay()('messages:write');
  const [after, setAfter] = useWord('after');
  const [shown, setShown] = useState('');
  const { body, problem, again } = useAsk<DeadLetterPage>({ path, query: { after } }, REFRESH_MS);
  const actions = (target: string, suffix: string, question: string, replayQuestion?: string) => (
    <>
      <Action work={() => ask({ method: 'POST', path: `${target}/replay` }).then(again)} sure={replayQuestion}>
        Replay{suffix}
      </Action>{' '}
      <Action work={() => ask({ method: 'DELETE', path: target }).then(again)} sure={question}>
        Purge{suffix}
      </Action>
    </>
  );
  const rowActions = ({ id }: DeadLetter) => actions(`${path}/${id}`, '', `Remove ${id} without delivering it?`);
  const total = plural(body?.total ?? 0, 'dead letter');
  const hasAny = body !== undefined && body.total + body.dropped > 0;
  return (
    <Panel
      title="Dead letters"
      beside={mayChange && hasAny && actions(path, ' all', `Remove ${total} of this route without delivery?`, `Send ${total} to the destination again?`)}
    >
      <Trouble problem={problem} />
      {body && (
        <Table
          label="Dead letters"
          rows={body.items}
          id={({ id }) => id}
          empty="There are no dead letters."
          isProse
          columns={[
            {
              title: 'Record',
              cell: ({ id }) => (
                <button type="button" className="quiet" onClick={() => setShown(id)}>
                  {id}
                </button>
              ),
            },
            { title: 'Device', cell: ({ device }) => <a href={to(['devices', device])}>{device}</a> },
            { title: 'Rejected', cell: ({ rejected_at }) => <Ago at={rejected_at} /> },
            { title: 'Reason', cell: ({ reason, replaying }) => (replaying ? <Badge tone="busy">replaying</Badge> : reason) },
            ...(mayChange ? [{ title: 'Actions', cell: rowActions }] : []),
          ]}
        />
      )}
      {after && (
        <button type="button" onClick={() => setAfter('')}>
          First page
        </button>
      )}{' '}
      {body?.next && (
        <button type="button" onClick={() => setAfter(body.next ?? '')}>
          Next page
        </button>
      )}
      {shown && <RecordDialog path={`${path}/${shown}`} title={shown} close={() => setShown('')} />}
    </Panel>
  );
}

function RecordDialog({ path, title, close }: { path: string; title: string; close: () => void }) {
  const { body, problem } = useAsk<DeadLetter>({ path });
  return (
    <Dialog title={title} close={close}>
      <Trouble problem={problem} />
      {body && <pre>{JSON.stringify(body.event, null, 2)}</pre>}
      <footer>
        <button type="button" onClick={close}>
          Close
        </button>
      </footer>
    </Dialog>
  );
}
