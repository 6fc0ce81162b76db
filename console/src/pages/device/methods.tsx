/** Invokes a direct method and shows the response. */

import { useState } from 'react';

import type { ApiRequest } from '../../api/client';
import { encodeSegment, request, shellQuote } from '../../api/client';
import { useAction } from '../../api/hooks';
import { parseField, parseOrText } from '../../api/json';
import type { Device, MethodResponse } from '../../api/types';
import { Badge, Empty, ErrorMessage, Field, Panel, RequestCommands } from '../../ui/basics';
import { ModelCommands } from './model';

interface MethodResult extends MethodResponse {
  name: string;
}

export const Methods = ({ device }: { device: Device }) => (
  <>
    <ModelCommands id={device.id} />
    <MethodCall device={device} />
  </>
);

function MethodCall({ device: { id, connection } }: { device: Device }) {
  const [result, setResult] = useState<MethodResult>();
  const [name, setName] = useState('reboot');
  const [text, setText] = useState('');
  const apiRequest: ApiRequest = {
    method: 'POST',
    path: `/api/v1/devices/${encodeSegment(id)}/methods/${encodeSegment(name)}`,
    body: text.trim() ? { payload: parseOrText(text) } : {},
  };
  const call = useAction(async (force?: boolean) => {
    setResult(undefined);
    // A typo must not reach the device as a string.
    if (text.trim()) parseField('The payload', text);
    const { body } = await request<MethodResponse>({ ...apiRequest, query: { force } });
    setResult({ name, ...body });
  });
  return (
    <Panel title="Call a method">
      {connection.state !== 'connected' && <Empty>The device is offline. Methods can be called only on connected devices.</Empty>}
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
        <Field label="Payload" hint="JSON (optional)">
          <textarea rows={3} value={text} onChange={(event) => setText(event.target.value)} spellCheck={false} />
        </Field>
        <footer>
          {call.problem?.kind === 'model-mismatch' && (
            <button type="button" onClick={() => void call.run(true)}>
              Call anyway
            </button>
          )}
          <button className="main" disabled={call.isBusy}>
            {call.isBusy ? 'Waiting for the device …' : 'Call'}
          </button>
        </footer>
      </form>
      <ErrorMessage problem={call.problem} />
      <div aria-live="polite">
        {result && (
          <>
            <p>
              {result.name} returned{' '}
              <Badge tone={result.status < 300 ? 'good' : 'warn'}>status {result.status}</Badge>
            </p>
            <pre tabIndex={0}>{JSON.stringify(result.payload, null, 2)}</pre>
          </>
        )}
      </div>
      <RequestCommands apiRequest={apiRequest} command={`holdfast device invoke ${shellQuote(id)} ${shellQuote(name)}${text.trim() && ` --payload ${shellQuote(text.trim())}`}`} />
    </Panel>
  );
}
