/** Cloud-to-device messages: the queue and its dead letters. */

import { useState } from 'react';

import { encodeSegment, request } from '../../api/client';
import { useQuery } from '../../api/hooks';
import { parseOrText } from '../../api/json';
import type { Message, Page } from '../../api/types';
import { short } from '../../format';
import { usePermissions } from '../../session';
import { Action, ErrorMessage, Field, FormDialog, formValue, Panel, RelativeTime } from '../../ui/basics';
import type { Column } from '../../ui/table';
import { emptyText, Table } from '../../ui/table';

const POLL_MS = 3_000;

const base64 = (text: string) => btoa(Array.from(new TextEncoder().encode(text), (byte) => String.fromCharCode(byte)).join(''));

/** A Base64 payload as text if it is printable, and otherwise unchanged. */
function readable(encoded: string | null | undefined) {
  if (!encoded) return encoded;
  const text = new TextDecoder().decode(Uint8Array.from(atob(encoded), (char) => char.charCodeAt(0)));
  return /[\p{Cc}\uFFFD]/u.test(text.trimEnd()) ? encoded : text;
}

export function Messages({ id, hasProfile }: { id: string; hasProfile: boolean }) {
  const can = usePermissions();
  const path = `/api/v1/devices/${encodeSegment(id)}/messages`;
  const queued = useQuery<Page<Message>>({ path, query: { limit: 100 } }, POLL_MS);
  const dead = useQuery<Page<Message>>({ path: `${path}/dead`, query: { limit: 100 } }, POLL_MS);
  const [isWriting, setWriting] = useState(false);
  const refresh = () => {
    queued.refresh();
    dead.refresh();
  };
  const each = (message: Message) => encodeSegment(message.message_id);
  const common: Column<Message>[] = [
    { title: 'ID', cell: ({ message_id }) => message_id },
    { title: 'Payload', cell: ({ payload, payload_base64 }) => <code>{short(payload ?? readable(payload_base64))}</code> },
    { title: 'Queued', cell: ({ enqueued_at }) => <RelativeTime at={enqueued_at} /> },
    { title: 'Delivery attempts', cell: ({ delivery_count }) => delivery_count, isNumeric: true },
  ];
  return (
    <>
      <ErrorMessage problem={queued.problem ?? dead.problem} />
      <Panel
        title="Queued"
        headerActions={
          can('messages:write') && (
            <button type="button" onClick={() => setWriting(true)}>
              Send a message
            </button>
          )
        }
      >
        <Table
          label="Queued messages"
          rows={queued.body?.items ?? []}
          id={({ message_id }) => message_id}
          empty={emptyText(queued, 'No queued messages.')}
          columns={[
            ...common,
            { title: 'State', cell: ({ state }) => state },
            { title: 'Expires', cell: ({ expires_at }) => <RelativeTime at={expires_at} /> },
            {
              title: 'Actions',
              cell: (message) =>
                can('messages:write') && (
                  <Action action={() => request({ method: 'DELETE', path: `${path}/${each(message)}` }).then(refresh)} confirmText={`Message ${message.message_id} will be removed from the queue of ${id}.`}>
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
            { title: 'Reason', cell: ({ reason }) => reason },
            {
              title: 'Actions',
              cell: (message) =>
                can('messages:write') && (
                  <Action action={() => request({ method: 'POST', path: `${path}/dead/${each(message)}/replay` }).then(refresh)}>
                    Replay
                  </Action>
                ),
            },
          ]}
        />
      </Panel>
      {isWriting && (
        <FormDialog
          title={`Send a message to ${id}`}
          submitLabel="Send"
          close={() => {
            setWriting(false);
            refresh();
          }}
          action={(data) => {
            const hours = Number(formValue(data, 'hours'));
            const [name, text] = [formValue(data, 'name'), formValue(data, 'text')];
            const value = parseOrText(text);
            // The firmware of such a device expects ON, not the JSON string "ON".
            const payload = hasProfile && typeof value === 'string' ? { payload_base64: base64(text) } : { payload: value };
            const body = { ...payload, ...(name && { properties: { 'hf-name': name } }), ttl_secs: hours * 3_600 };
            return request({ method: 'POST', path, body });
          }}
        >
          {hasProfile && (
            <Field label="Name" hint="The command, from which the profile builds the topic, such as POWER">
              <input name="name" spellCheck={false} autoCapitalize="off" />
            </Field>
          )}
          <Field label="Payload" hint="JSON or plain text">
            <textarea name="text" required rows={4} spellCheck={false} />
          </Field>
          <Field label="Time to live (hours)">
            <input name="hours" type="number" min={1} max={720} defaultValue={24} required />
          </Field>
        </FormDialog>
      )}
    </>
  );
}
