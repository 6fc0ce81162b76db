/** Shared access policies, which authenticate applications written for Azure IoT Hub. */

import { useState } from 'react';

import { encodeSegment, request } from '../../api/client';
import { useQuery } from '../../api/hooks';
import type { Page, Policy } from '../../api/types';
import { usePermissions } from '../../session';
import { Action, Checkbox, Dialog, Empty, ErrorMessage, Field, FormDialog, formValue, Panel, RelativeTime, RequestCommands, Secrets } from '../../ui/basics';
import type { Column } from '../../ui/table';
import { Table } from '../../ui/table';

const PATH = '/api/v1/policies';
const RIGHTS = {
  RegistryRead: 'read devices',
  RegistryReadWrite: 'register and update devices',
  ServiceConnect: 'twins, messages and methods',
  DeviceConnect: 'connect as any device',
};

const pathOf = (name: string) => `${PATH}/${encodeSegment(name)}`;

export function Policies() {
  const canEdit = usePermissions()('tokens:write');
  const { body, problem, refresh } = useQuery<Page<Policy>>({ path: PATH }, 15_000);
  const [isCreating, setCreating] = useState(false);
  const [shown, setShown] = useState<Policy>();
  const create = async (data: FormData) => {
    const rights = Object.keys(RIGHTS).filter((right) => data.has(right));
    setShown((await request<Policy>({ method: 'PUT', path: pathOf(formValue(data, 'name')), body: { rights } })).body);
    refresh();
  };
  const actionsColumn: Column<Policy> = {
    title: 'Actions',
    cell: ({ name }) => (
      <>
        <Action action={async () => setShown((await request<Policy>({ path: `${pathOf(name)}/keys` })).body)}>
          Keys<span className="visually-hidden"> for {name}</span>
        </Action>
        <Action
          className="danger"
          action={() => request({ method: 'DELETE', path: pathOf(name) }).then(refresh)}
          confirmText={`Applications and devices that use ${name} will be disconnected and can no longer authenticate.`}
        >
          Delete<span className="visually-hidden"> {name}</span>
        </Action>
      </>
    ),
  };
  return (
    <Panel
      title="Shared access policies (Azure IoT Hub)"
      headerActions={
        canEdit && (
          <button type="button" onClick={() => setCreating(true)}>
            New policy
          </button>
        )
      }
    >
      <ErrorMessage problem={problem} />
      {body && (
        <Table
          label="Policies"
          rows={body.items}
          id={({ name }) => name}
          empty="No policies."
          columns={[
            { title: 'Policy', cell: ({ name }) => name },
            { title: 'Permissions', cell: ({ rights }) => rights.join(', ') },
            { title: 'Created', cell: ({ created_at }) => <RelativeTime at={created_at} /> },
            ...(canEdit ? [actionsColumn] : []),
          ]}
        />
      )}
      <RequestCommands apiRequest={{ path: PATH }} command="holdfast policy list" />
      {isCreating && (
        <FormDialog title="New policy" submitLabel="Create" close={() => setCreating(false)} action={create}>
          <Field label="Name" hint="Built-in Azure names, such as iothubowner or service, get their default permissions if you select none">
            <input name="name" required spellCheck={false} autoCapitalize="off" />
          </Field>
          <fieldset>
            <legend>Permissions</legend>
            {Object.entries(RIGHTS).map(([right, meaning]) => (
              <Checkbox key={right} name={right}>
                {right} <small>{meaning}</small>
              </Checkbox>
            ))}
          </fieldset>
        </FormDialog>
      )}
      {shown && !isCreating && <Keys policy={shown} set={setShown} />}
    </Panel>
  );
}

function Keys({ policy, set }: { policy: Policy; set: (policy: Policy | undefined) => void }) {
  const { name, connection_string, primary_key, secondary_key } = policy;
  const rotate = async (key: string) => set((await request<Policy>({ method: 'POST', path: `${pathOf(name)}/rotate`, body: { key } })).body);
  return (
    <Dialog title={`Keys for ${name}`} close={() => set(undefined)}>
      <Secrets
        secrets={[
          ['Connection string', connection_string],
          ['Primary key', primary_key],
          ['Secondary key', secondary_key],
        ]}
      />
      {!connection_string && <Empty>A connection string is available only if the tenant has a host name.</Empty>}
      <footer>
        {['primary', 'secondary'].map((key) => (
          <Action key={key} action={() => rotate(key)} confirmText={`Clients that use the ${key} key of ${name} will be disconnected and can no longer authenticate with it.`}>
            Rotate {key} key
          </Action>
        ))}
        <button type="button" className="main" onClick={() => set(undefined)}>
          Close
        </button>
      </footer>
    </Dialog>
  );
}
