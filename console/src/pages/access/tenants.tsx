/** Tenants, with their host names and quotas. */

import { useState } from 'react';

import { request } from '../../api/client';
import { useQuery } from '../../api/hooks';
import type { Page, Tenant } from '../../api/types';
import { count, plural } from '../../format';
import { usePermissions } from '../../session';
import { Action, Badge, ErrorMessage, Field, FormDialog, formValue, Panel, RequestCommands } from '../../ui/basics';
import type { Column } from '../../ui/table';
import { Table } from '../../ui/table';

const PATH = '/api/v1/tenants';
const QUOTAS = [
  ['devices', 'Devices'],
  ['connections', 'Connections'],
  ['messages_per_sec', 'Messages per second'],
] as const;

export function Tenants() {
  const canEdit = usePermissions()('tenants:write');
  const { body, problem, refresh } = useQuery<Page<Tenant>>({ path: PATH }, 15_000);
  const [edited, setEdited] = useState<Tenant | 'new'>();
  const enable = (name: string, enabled: boolean) =>
    request({ method: 'PATCH', path: `${PATH}/${name}`, body: { enabled } }).then(refresh);
  const actionsColumn: Column<Tenant> = {
    title: 'Actions',
    cell: (tenant) => (
      <>
        <button type="button" onClick={() => setEdited(tenant)}>
          Edit<span className="visually-hidden"> {tenant.name}</span>
        </button>
        {tenant.enabled ? (
          <Action
            action={() => enable(tenant.name, false)}
            confirmText={`${tenant.name} has ${plural(tenant.use.devices, 'device')} and ${plural(tenant.use.connections, 'connection')}. Disabling it closes the connections and rejects its devices and tokens. Its data is retained.`}
          >
            Disable<span className="visually-hidden"> {tenant.name}</span>
          </Action>
        ) : (
          <Action action={() => enable(tenant.name, true)} confirmText={`The tokens and ${plural(tenant.use.devices, 'device')} of ${tenant.name} will be accepted again.`}>
            Enable<span className="visually-hidden"> {tenant.name}</span>
          </Action>
        )}
      </>
    ),
  };
  return (
    <Panel
      title="Tenants"
      headerActions={
        canEdit && (
          <button type="button" onClick={() => setEdited('new')}>
            New tenant
          </button>
        )
      }
    >
      <ErrorMessage problem={problem} />
      {body && (
        <Table
          label="All tenants"
          rows={body.items}
          id={({ name }) => name}
          empty=""
          columns={[
            { title: 'Tenant', cell: ({ name, enabled }) => (enabled ? name : <Badge tone="warn">{name}, disabled</Badge>) },
            ...QUOTAS.map(([what, title]) => ({
              title,
              cell: ({ use, quota }: Tenant) => `${count(use[what])}${quota[what] ? ` of ${count(quota[what])}` : ''}`,
              isNumeric: true,
            })),
            { title: 'Hosts', cell: ({ hosts }) => hosts.join(', ') || '–' },
            ...(canEdit ? [actionsColumn] : []),
          ]}
        />
      )}
      <RequestCommands apiRequest={{ path: PATH }} command="holdfast tenant list" />
      {edited && <TenantForm tenant={edited === 'new' ? undefined : edited} close={() => setEdited(undefined)} refresh={refresh} />}
    </Panel>
  );
}

function TenantForm({ tenant, close, refresh }: { tenant: Tenant | undefined; close: () => void; refresh: () => void }) {
  const save = (data: FormData) => {
    const body = {
      hosts: formValue(data, 'hosts').split(/[\s,]+/).filter(Boolean),
      id_scope: formValue(data, 'scope') || null,
      quota: Object.fromEntries(QUOTAS.map(([what]) => [what, Number(formValue(data, what)) || null])),
    };
    const saved = tenant
      ? request({ method: 'PATCH', path: `${PATH}/${tenant.name}`, body, headers: { 'If-Match': `"${tenant.etag}"` } })
      : request({ method: 'POST', path: PATH, body: { name: formValue(data, 'name'), ...body } });
    return saved.finally(refresh);
  };
  return (
    <FormDialog title={tenant ? `Tenant ${tenant.name}` : 'New tenant'} submitLabel={tenant ? 'Save' : 'Create'} close={close} action={save}>
      {!tenant && (
        <Field label="Name" hint="Lowercase letters, digits and hyphens. A tenant cannot be renamed or deleted.">
          <input name="name" required spellCheck={false} autoCapitalize="off" />
        </Field>
      )}
      <Field label="Hosts" hint="Comma-separated host names that the tenant's devices connect to">
        <input name="hosts" defaultValue={tenant?.hosts.join(', ')} spellCheck={false} autoCapitalize="off" />
      </Field>
      <Field label="ID scope" hint="Used for device provisioning; requires a host name">
        <input name="scope" defaultValue={tenant?.id_scope ?? ''} spellCheck={false} autoCapitalize="off" />
      </Field>
      {QUOTAS.map(([what, label]) => (
        <Field key={what} label={`Maximum ${label.toLowerCase()}`}>
          <input name={what} type="number" min={1} placeholder="unlimited" defaultValue={tenant?.quota[what] ?? ''} />
        </Field>
      ))}
    </FormDialog>
  );
}
