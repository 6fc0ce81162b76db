/** Shared access policies, by which back ends sign in that were written for Azure. */

import { useState } from 'react';

import { ask, part } from '../../api/ask';
import { useAsk } from '../../api/hooks';
import type { Page, Policy } from '../../api/types';
import { useMay } from '../../session';
import { Action, Ago, Check, Dialog, Empty, Field, FormDialog, Panel, Request, Secrets, Trouble, typed } from '../../ui/basics';
import type { Column } from '../../ui/table';
import { Table } from '../../ui/table';

const PATH = '/api/v1/policies';
const RIGHTS = {
  RegistryRead: 'read devices',
  RegistryReadWrite: 'register and change devices',
  ServiceConnect: 'twins, messages and methods',
  DeviceConnect: 'connect as any device',
};

const pathOf = (name: string) => `${PATH}/${part(name)}`;

export function Policies() {
  const mayChange = useMay()('tokens:write');
  const { body, problem, again } = useAsk<Page<Policy>>({ path: PATH }, 15_000);
  const [isMaking, setMaking] = useState(false);
  const [shown, setShown] = useState<Policy>();
  const make = async (data: FormData) => {
    const rights = Object.keys(RIGHTS).filter((right) => data.has(right));
    setShown((await ask<Policy>({ method: 'PUT', path: pathOf(typed(data, 'name')), body: { rights } })).body);
    again();
  };
  const deeds: Column<Policy> = {
    title: 'Actions',
    cell: ({ name }) => (
      <>
        <Action work={async () => setShown((await ask<Policy>({ path: `${pathOf(name)}/keys` })).body)}>
          Keys<span className="unseen"> of {name}</span>
        </Action>
        <Action
          className="danger"
          work={() => ask({ method: 'DELETE', path: pathOf(name) }).then(again)}
          sure={`Back ends and devices that use ${name} are disconnected and refused.`}
        >
          Delete<span className="unseen"> {name}</span>
        </Action>
      </>
    ),
  };
  return (
    <Panel
      title="Policies of back ends written for Azure"
      beside={
        mayChange && (
          <button type="button" onClick={() => setMaking(true)}>
            New policy
          </button>
        )
      }
    >
      <Trouble problem={problem} />
      {body && (
        <Table
          label="Policies"
          rows={body.items}
          id={({ name }) => name}
          empty="There is no policy."
          columns={[
            { title: 'Policy', cell: ({ name }) => name },
            { title: 'Rights', cell: ({ rights }) => rights.join(', ') },
            { title: 'Made', cell: ({ created_at }) => <Ago at={created_at} /> },
            ...(mayChange ? [deeds] : []),
          ]}
        />
      )}
      <Request asked={{ path: PATH }} command="holdfast policy list" />
      {isMaking && (
        <FormDialog title="New policy" doing="Create" close={() => setMaking(false)} work={make}>
          <Field label="Name" hint="Azure's own, such as iothubowner or service, have their usual rights unless you choose some">
            <input name="name" required spellCheck={false} autoCapitalize="off" />
          </Field>
          <fieldset>
            <legend>Rights</legend>
            {Object.entries(RIGHTS).map(([right, meaning]) => (
              <Check key={right} name={right}>
                {right} <small>{meaning}</small>
              </Check>
            ))}
          </fieldset>
        </FormDialog>
      )}
      {shown && !isMaking && <Keys policy={shown} set={setShown} />}
    </Panel>
  );
}

function Keys({ policy, set }: { policy: Policy; set: (policy: Policy | undefined) => void }) {
  const { name, connection_string, primary_key, secondary_key } = policy;
  const rotate = async (key: string) => set((await ask<Policy>({ method: 'POST', path: `${pathOf(name)}/rotate`, body: { key } })).body);
  return (
    <Dialog title={`Keys of ${name}`} close={() => set(undefined)}>
      <Secrets
        secrets={[
          ['Connection string', connection_string],
          ['Primary key', primary_key],
          ['Secondary key', secondary_key],
        ]}
      />
      {!connection_string && <Empty>There is a connection string once the tenant has a host name.</Empty>}
      <footer>
        {['primary', 'secondary'].map((key) => (
          <Action key={key} work={() => rotate(key)} sure={`Who uses the ${key} key of ${name} is disconnected and refused.`}>
            Replace the {key} key
          </Action>
        ))}
        <button type="button" className="main" onClick={() => set(undefined)}>
          Close
        </button>
      </footer>
    </Dialog>
  );
}
