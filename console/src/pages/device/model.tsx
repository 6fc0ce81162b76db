/** Forms for the writable properties and the commands of a device's model. */

import type { ReactNode } from 'react';
import { useState } from 'react';

import { encodeSegment, request, requestWithoutTimeout } from '../../api/client';
import { useAction, useQuery } from '../../api/hooks';
import type { JsonObject, MethodResponse, Twin } from '../../api/types';
import { to } from '../../route';
import { usePermissions } from '../../session';
import { Badge, ErrorMessage, Panel } from '../../ui/basics';
import type { Schema } from '../../ui/schema-form';
import { readFields, SchemaFields } from '../../ui/schema-form';

const devicePath = (id: string) => `/api/v1/devices/${encodeSegment(id)}`;

/** `undefined` unless the tenant has the model. */
function useSchema(model: string | null | undefined, part: 'desired' | 'commands') {
  const schema = useQuery<Schema>(model ? { path: `/api/v1/models/${encodeSegment(model)}`, query: { format: 'json-schema' } } : null);
  // Plain numbers: the response parser keeps the source text of those below `desired`.
  const found = schema.body?.properties?.[part];
  return found && (JSON.parse(JSON.stringify(found)) as Schema);
}

function Form({ label, action, children }: { label: string; action: (data: FormData) => Promise<void>; children: ReactNode }) {
  const { run, isBusy, problem } = useAction(action);
  return (
    <form
      className="stack"
      onSubmit={(event) => {
        event.preventDefault();
        void run(new FormData(event.currentTarget));
      }}
    >
      {children}
      <ErrorMessage problem={problem} />
      <footer>
        <button className="main" disabled={isBusy}>
          {label}
        </button>
      </footer>
    </form>
  );
}

export function ModelProperties({ twin, refresh }: { twin: Twin; refresh: () => void }) {
  const schema = useSchema(twin.model, 'desired');
  const can = usePermissions();
  // The values that the user started to edit. Polling must not replace the inputs meanwhile.
  const [base, setBase] = useState<{ values: JsonObject; version: number }>();
  const [status, setStatus] = useState('');
  if (!schema || !can('twins:write') || Object.keys(schema.properties ?? {}).length === 0) return null;
  const shown = base ?? { values: twin.desired, version: twin.versions.desired };
  const save = async (data: FormData) => {
    setStatus('');
    const body = readFields(data, schema, ['desired'], shown.values);
    if (body) await request({ method: 'PATCH', path: `${devicePath(twin.id)}/twin/desired`, body });
    setStatus(body ? 'Saved.' : 'Nothing was changed.');
    setBase(undefined);
    refresh();
  };
  return (
    <Panel title="Writable properties" headerActions={<a href={to(['models'], { model: twin.model })}>{twin.model}</a>}>
      <Form label="Save properties" action={save}>
        <div key={shown.version} onInput={() => setBase(shown)}>
          <SchemaFields schema={schema} path={['desired']} value={shown.values} />
        </div>
      </Form>
      <p role="status">{status}</p>
    </Panel>
  );
}

export function ModelCommands({ id }: { id: string }) {
  const twin = useQuery<Twin>({ path: `${devicePath(id)}/twin` });
  const commands = Object.entries(useSchema(twin.body?.model, 'commands')?.properties ?? {});
  return (
    commands.length > 0 && (
      <div className="columns">
        {commands.map(([name, schema]) => (
          <ModelCommand key={name} {...{ id, name, schema }} />
        ))}
      </div>
    )
  );
}

function ModelCommand({ id, name, schema }: { id: string; name: string; schema: Schema }) {
  const [result, setResult] = useState<MethodResponse>();
  const call = async (data: FormData) => {
    setResult(undefined);
    const body = { payload: readFields(data, schema, ['request']) ?? (schema.properties && {}) };
    setResult((await requestWithoutTimeout<MethodResponse>({ method: 'POST', path: `${devicePath(id)}/methods/${encodeSegment(name)}`, body })).body);
  };
  return (
    <Panel title={[...name.split('*').slice(0, -1), schema.title ?? name].join(': ')}>
      <Form label={`Call ${name}`} action={call}>
        <SchemaFields schema={schema} path={['request']} />
      </Form>
      <p role="status">
        {result && (
          <>
            <Badge tone={result.status < 300 ? 'good' : 'warn'}>status {result.status}</Badge> <code>{JSON.stringify(result.payload)}</code>
          </>
        )}
      </p>
    </Panel>
  );
}
