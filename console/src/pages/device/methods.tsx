/** Calls a device, and shows what it answers. */

import { useState } from 'react';

import type { Asked } from '../../api/ask';
import { ask, part, word } from '../../api/ask';
import { useDo } from '../../api/hooks';
import { parseField, parseOrText } from '../../api/json';
import type { Device, Json } from '../../api/types';
import { Badge, Empty, Field, Panel, Request, Trouble } from '../../ui/basics';

interface Called {
  name: string;
  status: number;
  payload: Json;
}

export function Methods({ device: { id, connection } }: { device: Device }) {
  const [answer, setAnswer] = useState<Called>();
  const [name, setName] = useState('reboot');
  const [text, setText] = useState('');
  const asked: Asked = {
    method: 'POST',
    path: `/api/v1/devices/${part(id)}/methods/${part(name)}`,
    body: text.trim() ? { payload: parseOrText(text) } : {},
  };
  const call = useDo(async () => {
    setAnswer(undefined);
    // A typo must not reach the device as a string.
    if (text.trim()) parseField('The payload', text);
    const { body } = await ask<{ status: number; payload: Json }>(asked);
    setAnswer({ name, ...body });
  });
  return (
    <Panel title="Call a method">
      {connection.state !== 'connected' && <Empty>The device is offline: a call reaches connected devices only.</Empty>}
      <form
        className="stack"
        onSubmit={(event) => {
          event.preventDefault();
          void call.run();
        }}
      >
        <Field label="Method">
          <input required value={name} onChange={(event) => setName(event.target.value)} spellCheck={false} />
        </Field>
        <Field label="Payload" hint="JSON, or nothing">
          <textarea rows={3} value={text} onChange={(event) => setText(event.target.value)} spellCheck={false} />
        </Field>
        <footer>
          <button className="main" disabled={call.isBusy}>
            {call.isBusy ? 'Waiting for the device …' : 'Call'}
          </button>
        </footer>
      </form>
      <Trouble problem={call.problem} />
      <div aria-live="polite">
        {answer && (
          <>
            <p>
              {answer.name} answered{' '}
              <Badge tone={answer.status < 300 ? 'good' : 'warn'}>with status {answer.status}</Badge>
            </p>
            <pre tabIndex={0}>{JSON.stringify(answer.payload, null, 2)}</pre>
          </>
        )}
      </div>
      <Request asked={asked} command={`holdfast device invoke ${word(id)} ${word(name)}${text.trim() && ` --payload ${word(text.trim())}`}`} />
    </Panel>
  );
}
