/** Messages to a device: what waits for it, and what it never took. */

import { useState } from 'react';

import { ask, part } from '../../api/ask';
import { useAsk } from '../../api/hooks';
import { parseOrText } from '../../api/json';
import type { Message, Page } from '../../api/types';
import { short } from '../../format';
import { useMay } from '../../session';
import { Action, Ago, Field, FormDialog, Panel, Trouble, typed } from '../../ui/basics';
import type { Column } from '../../ui/table';
import { emptyText, Table } from '../../ui/table';

const OFTEN_MS = 3_000;

export function Messages({ id }: { id: string }) {
  const may = useMay();
  const path = `/api/v1/devices/${part(id)}/messages`;
  const queued = useAsk<Page<Message>>({ path, query: { limit: 100 } }, OFTEN_MS);
  const dead = useAsk<Page<Message>>({ path: `${path}/dead`, query: { limit: 100 } }, OFTEN_MS);
  const [isWriting, setWriting] = useState(false);
  const again = () => {
    queued.again();
    dead.again();
  };
  const each = (message: Message) => part(message.message_id);
  const common: Column<Message>[] = [
    { title: 'Id', cell: ({ message_id }) => message_id },
    { title: 'Content', cell: ({ payload, payload_base64 }) => <code>{short(payload ?? payload_base64)}</code> },
    { title: 'Queued', cell: ({ enqueued_at }) => <Ago at={enqueued_at} /> },
    { title: 'Sent', cell: ({ delivery_count }) => `${delivery_count} times`, isFigure: true },
  ];
  return (
    <>
      <Trouble problem={queued.problem ?? dead.problem} />
      <Panel
        title="Queued"
        beside={
          may('messages:write') && (
            <button type="button" onClick={() => setWriting(true)}>
              Send a message
            </button>
          )
        }
      >
        <Table
          label="Waiting messages"
          rows={queued.body?.items ?? []}
          id={({ message_id }) => message_id}
          empty={emptyText(queued, 'No message is queued.')}
          columns={[
            ...common,
            { title: 'State', cell: ({ state }) => state },
            { title: 'Ends', cell: ({ expires_at }) => <Ago at={expires_at} /> },
            {
              title: 'Actions',
              cell: (message) =>
                may('messages:write') && (
                  <Action work={() => ask({ method: 'DELETE', path: `${path}/${each(message)}` }).then(again)} sure={`Message ${message.message_id} is removed from the queue of ${id}.`}>
                    Remove
                  </Action>
                ),
            },
          ]}
        />
      </Panel>
      <Panel title="Dead letters">
        <Table
          label="Dead letters"
          rows={dead.body?.items ?? []}
          id={({ message_id }) => message_id}
          empty={emptyText(dead, 'There are no dead letters.')}
          columns={[
            ...common,
            { title: 'Why', cell: ({ reason }) => reason },
            {
              title: 'Actions',
              cell: (message) =>
                may('messages:write') && (
                  <Action work={() => ask({ method: 'POST', path: `${path}/dead/${each(message)}/replay` }).then(again)}>
                    Send again
                  </Action>
                ),
            },
          ]}
        />
      </Panel>
      {isWriting && (
        <FormDialog
          title={`A message to ${id}`}
          doing="Send"
          close={() => {
            setWriting(false);
            again();
          }}
          work={(data) => {
            const hours = Number(typed(data, 'hours'));
            const body = { payload: parseOrText(typed(data, 'text')), ttl_secs: hours * 3_600 };
            return ask({ method: 'POST', path, body });
          }}
        >
          <Field label="Content" hint="JSON, or any other text">
            <textarea name="text" required rows={4} spellCheck={false} />
          </Field>
          <Field label="It waits so many hours for the device">
            <input name="hours" type="number" min={1} max={720} defaultValue={24} required />
          </Field>
        </FormDialog>
      )}
    </>
  );
}
