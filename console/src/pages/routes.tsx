/** Routes: their lag, their failures, and the records that their destinations rejected. */

import { useState } from 'react';

import { request, shellQuote } from '../api/client';
import { useQuery } from '../api/hooks';
import type { DeadLetter, DeadLetterPage, Page, RouteStatus } from '../api/types';
import { plural } from '../format';
import { to, useQueryParam } from '../route';
import { usePermissions } from '../session';
import { Action, Badge, Dialog, ErrorMessage, Panel, PropertyList, RelativeTime, View } from '../ui/basics';
import { Table } from '../ui/table';

const REFRESH_MS = 5_000;

const figure = (value: number | null | undefined) => value?.toLocaleString() ?? 'unknown';

function State({ route }: { route: RouteStatus }) {
  if (route.last_error) return <Badge tone="bad">down</Badge>;
  if (typeof route.behind !== 'number' || typeof route.dead_letters !== 'number') return <Badge>unknown</Badge>;
  return route.dead_letters ? <Badge tone="warn">dead letters</Badge> : <Badge tone="good">ok</Badge>;
}

export function Routes() {
  const apiRequest = { path: '/api/v1/routes' };
  const { body, problem } = useQuery<Page<RouteStatus>>(apiRequest, REFRESH_MS);
  return (
    <View title="Routes" apiRequest={apiRequest} command="holdfast route list" problem={problem}>
      {body && (
        <Table
          label="Routes"
          rows={body.items}
          id={({ name }) => name}
          empty="There are no routes. `holdfast route put` forwards telemetry and events to a webhook or a broker."
          columns={[
            { title: 'Route', cell: ({ name }) => <a href={to(['routes', name])}>{name}</a> },
            { title: 'State', cell: (route) => <State route={route} /> },
            { title: 'Destination', cell: (route) => route.to },
            { title: 'Lag', cell: ({ behind }) => figure(behind), isNumeric: true },
            { title: 'Missed', cell: ({ missed }) => figure(missed), isNumeric: true },
            { title: 'Not evaluated', cell: ({ unevaluated }) => figure(unevaluated), isNumeric: true },
            { title: 'Dead letters', cell: ({ dead_letters }) => figure(dead_letters), isNumeric: true },
            { title: 'Last delivery', cell: ({ last_success_at }) => <RelativeTime at={last_success_at} /> },
          ]}
        />
      )}
    </View>
  );
}

export function RouteView({ name }: { name: string }) {
  const apiRequest = { path: `/api/v1/routes/${encodeURIComponent(name)}` };
  const { body, problem } = useQuery<RouteStatus>(apiRequest, REFRESH_MS);
  return (
    <View title={name} apiRequest={apiRequest} command={`holdfast route show ${shellQuote(name)}`} problem={problem}>
      {body && (
        <>
          <PropertyList
            properties={[
              ['State', <State key="state" route={body} />],
              ['Last error', body.last_error ?? 'none'],
              ['Feed', body.feed],
              ['Condition', body.where ?? 'none'],
              ['Destination', body.to],
              ['Lag', figure(body.behind)],
              ['Sent', figure(body.sent)],
              ['Skipped', figure(body.refused)],
              ['Condition not evaluated', figure(body.unevaluated)],
              ['Missed (expired by retention)', figure(body.missed)],
              ['Dead letters', figure(body.dead_letters)],
              ['Dead letters dropped (limit reached)', figure(body.dead_letters_dropped)],
            ]}
          />
          <DeadLetters path={`${apiRequest.path}/dead-letters`} />
        </>
      )}
    </View>
  );
}

function DeadLetters({ path }: { path: string }) {
  const canEdit = usePermissions()('messages:write');
  const [after, setAfter] = useQueryParam('after');
  const [shown, setShown] = useState('');
  const { body, problem, refresh } = useQuery<DeadLetterPage>({ path, query: { after } }, REFRESH_MS);
  const actions = (target: string, suffix: string, question: string, replayQuestion?: string) => (
    <>
      <Action action={() => request({ method: 'POST', path: `${target}/replay` }).then(refresh)} confirmText={replayQuestion}>
        Replay{suffix}
      </Action>{' '}
      <Action action={() => request({ method: 'DELETE', path: target }).then(refresh)} confirmText={question}>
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
      headerActions={canEdit && hasAny && actions(path, ' all', `Remove ${total} of this route without delivery?`, `Send ${total} to the destination again?`)}
    >
      <ErrorMessage problem={problem} />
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
            { title: 'Rejected', cell: ({ rejected_at }) => <RelativeTime at={rejected_at} /> },
            { title: 'Reason', cell: ({ reason, replaying }) => (replaying ? <Badge tone="busy">replaying</Badge> : reason) },
            ...(canEdit ? [{ title: 'Actions', cell: rowActions }] : []),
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
  const { body, problem } = useQuery<DeadLetter>({ path });
  return (
    <Dialog title={title} close={close}>
      <ErrorMessage problem={problem} />
      {body && <pre>{JSON.stringify(body.event, null, 2)}</pre>}
      <footer>
        <button type="button" onClick={close}>
          Close
        </button>
      </footer>
    </Dialog>
  );
}
