/** Tokens of people and programs. */

import { useState } from 'react';

import { ask } from '../../api/ask';
import { useAsk } from '../../api/hooks';
import type { ApiToken, Page } from '../../api/types';
import { tenant } from '../../route';
import { useMay, useSession } from '../../session';
import { Action, Ago, Badge, Copy, Field, FormDialog, Panel, Trouble, typed } from '../../ui/basics';
import { Table } from '../../ui/table';

const ROLES = ['viewer', 'developer', 'operator', 'owner'];

export function Tokens() {
  const may = useMay();
  // Without a tenant in the request, the server creates a token for the whole cluster.
  const fixedTenant = useSession().tenant ?? tenant();
  const { body, problem, again } = useAsk<Page<ApiToken>>({ path: '/api/v1/tokens' }, 15_000);
  const [isMaking, setMaking] = useState(false);
  const [made, setMade] = useState<ApiToken>();
  return (
    <Panel
      title="Tokens"
      beside={
        may('tokens:write') && (
          <button type="button" onClick={() => setMaking(true)}>
            New token
          </button>
        )
      }
    >
      <Trouble problem={problem} />
      {made?.token && (
        <p role="status">
          The token of {made.name}, shown only now: <code>{made.token}</code> <Copy text={made.token} />
        </p>
      )}
      {body && (
        <Table
          label="Tokens"
          rows={body.items}
          id={({ id }) => id}
          empty="There is only the configured token."
          columns={[
            { title: 'Name', cell: ({ name }) => name },
            { title: 'Role', cell: ({ role }) => (role === 'auditor' ? 'viewer' : role) },
            { title: 'Tenant', cell: ({ tenant }) => tenant ?? 'all' },
            { title: 'State', cell: ({ state }) => <Badge tone={state === 'valid' ? 'good' : 'plain'}>{state}</Badge> },
            { title: 'Ends', cell: ({ expires_at }) => <Ago at={expires_at} /> },
            {
              title: 'Actions',
              cell: ({ id, name }) =>
                may('tokens:write') && (
                  <Action
                    work={() => ask({ method: 'DELETE', path: `/api/v1/tokens/${id}` }).then(again)}
                    sure={`Whoever uses ${name} is refused from then on.`}
                  >
                    Revoke
                  </Action>
                ),
            },
          ]}
        />
      )}
      {isMaking && (
        <FormDialog
          title="New token"
          doing="Create"
          close={() => setMaking(false)}
          work={async (data) => {
            const body = { name: typed(data, 'name'), role: typed(data, 'role'), ttl_secs: Number(typed(data, 'days')) * 86_400 };
            const scope = typed(data, 'scope');
            const headers = scope ? { 'Holdfast-Tenant': scope } : undefined;
            setMade((await ask<ApiToken>({ method: 'POST', path: '/api/v1/tokens', body, headers })).body);
            again();
          }}
        >
          <Field label="Name" hint="Who or what uses it">
            <input name="name" required />
          </Field>
          <Field label="Role">
            <select name="role">
              {ROLES.map((role) => (
                <option key={role}>{role}</option>
              ))}
            </select>
          </Field>
          <Field label="Valid for">
            <select name="scope">
              <option value={fixedTenant || 'default'}>the tenant {fixedTenant || 'default'} only</option>
              {!fixedTenant && <option value="">all tenants and the cluster</option>}
            </select>
          </Field>
          <Field label="Good for so many days">
            <input name="days" type="number" min={1} max={365} defaultValue={90} required />
          </Field>
        </FormDialog>
      )}
    </Panel>
  );
}
