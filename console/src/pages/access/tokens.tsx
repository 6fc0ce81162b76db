/** API tokens. */

import { useState } from 'react';

import { request } from '../../api/client';
import { useQuery } from '../../api/hooks';
import type { ApiToken, Page, PersonRevocation } from '../../api/types';
import { tenant } from '../../route';
import { useImplicitTenant, usePermissions, useSession } from '../../session';
import { Action, Badge, Copy, ErrorMessage, Field, FormDialog, formValue, Panel, RelativeTime } from '../../ui/basics';
import { Table } from '../../ui/table';

const ROLES = ['viewer', 'developer', 'operator', 'owner'];

const names = (tokens: ApiToken[]) => tokens.map(({ id, name }) => `${name} (${id})`).join(', ') || 'none';

export function Tokens() {
  const can = usePermissions();
  // Without a tenant in the request, the server creates a token for the whole cluster.
  const fixedTenant = useSession().tenant ?? tenant();
  const implicit = useImplicitTenant();
  const { body, problem, refresh } = useQuery<Page<ApiToken>>({ path: '/api/v1/tokens' }, 15_000);
  const [isCreating, setCreating] = useState(false);
  const [created, setCreated] = useState<ApiToken>();
  const [revocation, setRevocation] = useState<PersonRevocation>();
  const revokePerson = async (subject: string) => {
    setRevocation((await request<PersonRevocation>({ method: 'POST', path: '/api/v1/tokens/revoke', body: { subject } })).body);
    refresh();
  };
  return (
    <Panel
      title="Tokens"
      headerActions={
        can('tokens:write') && (
          <button type="button" onClick={() => setCreating(true)}>
            New token
          </button>
        )
      }
    >
      <ErrorMessage problem={problem} />
      {created?.token && (
        <p role="status">
          Token for {created.name} (shown only once): <code>{created.token}</code> <Copy text={created.token} />
        </p>
      )}
      {revocation && (
        <div role="status">
          <p>Revoked: {names(revocation.revoked)}.</p>
          {revocation.remaining.length > 0 && <p>Still valid; revoke them on their tenant's active stamp: {names(revocation.remaining)}.</p>}
          {revocation.unattributed.length > 0 && <p>Not revoked, because an earlier version did not record their creator: {names(revocation.unattributed)}.</p>}
        </div>
      )}
      {body && (
        <Table
          label="Tokens"
          rows={body.items}
          id={({ id }) => id}
          empty="No tokens exist other than the one in the node configuration."
          columns={[
            { title: 'Name', cell: ({ name }) => name },
            { title: 'Person', cell: ({ person, unattributed }) => <span title={person?.subject}>{person?.name ?? (unattributed ? 'unknown' : 'none')}</span> },
            { title: 'Role', cell: ({ role }) => (role === 'auditor' ? 'viewer' : role) },
            { title: 'Tenant', cell: ({ tenant }) => tenant ?? 'all' },
            { title: 'State', cell: ({ state }) => <Badge tone={state === 'valid' ? 'good' : 'plain'}>{state}</Badge> },
            { title: 'Expires', cell: ({ expires_at }) => <RelativeTime at={expires_at} /> },
            {
              title: 'Actions',
              cell: ({ id, name, person }) =>
                can('tokens:write') && (
                  <>
                    <Action
                      action={() => request({ method: 'DELETE', path: `/api/v1/tokens/${id}` }).then(refresh)}
                      confirmText={`Clients that use ${name} will no longer be able to authenticate.`}
                    >
                      Revoke
                    </Action>{' '}
                    {person && (
                      <Action
                        action={() => revokePerson(person.subject)}
                        confirmText={`The sign-ins and tokens of ${person.name} in ${fixedTenant ? `tenant ${fixedTenant} only` : 'all tenants'} will be revoked: ${names(body.items.filter((token) => token.person?.subject === person.subject))}.`}
                      >
                        Revoke person
                      </Action>
                    )}
                  </>
                ),
            },
          ]}
        />
      )}
      {isCreating && (
        <FormDialog
          title="New token"
          submitLabel="Create"
          close={() => setCreating(false)}
          action={async (data) => {
            const body = { name: formValue(data, 'name'), role: formValue(data, 'role'), ttl_secs: Number(formValue(data, 'days')) * 86_400 };
            const scope = formValue(data, 'scope');
            const headers = scope ? { 'Holdfast-Tenant': scope } : undefined;
            setCreated((await request<ApiToken>({ method: 'POST', path: '/api/v1/tokens', body, headers })).body);
            refresh();
          }}
        >
          <Field label="Name" hint="The user or application that will use the token">
            <input name="name" required />
          </Field>
          <Field label="Role">
            <select name="role">
              {ROLES.map((role) => (
                <option key={role}>{role}</option>
              ))}
            </select>
          </Field>
          <Field label="Scope">
            <select name="scope">
              <option value={fixedTenant || implicit}>tenant {fixedTenant || implicit} only</option>
              {!fixedTenant && <option value="">all tenants and the cluster</option>}
            </select>
          </Field>
          <Field label="Expires after (days)">
            <input name="days" type="number" min={1} max={365} defaultValue={90} required />
          </Field>
        </FormDialog>
      )}
    </Panel>
  );
}
