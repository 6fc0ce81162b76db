/** Organisations that share the cluster: their host names, and how much each may use. */

import { useState } from 'react';

import { ask } from '../../api/ask';
import { useAsk } from '../../api/hooks';
import type { Page, Tenant } from '../../api/types';
import { count, plural } from '../../format';
import { useMay } from '../../session';
import { Action, Badge, Field, FormDialog, Panel, Request, Trouble, typed } from '../../ui/basics';
import type { Column } from '../../ui/table';
import { Table } from '../../ui/table';

const PATH = '/api/v1/tenants';
const QUOTAS = [
  ['devices', 'Devices'],
  ['connections', 'Connections'],
  ['messages_per_sec', 'Messages a second'],
] as const;

export function Tenants() {
  const mayChange = useMay()('tenants:write');
  const { body, problem, again } = useAsk<Page<Tenant>>({ path: PATH }, 15_000);
  const [edited, setEdited] = useState<Tenant | 'new'>();
  const enable = (name: string, enabled: boolean) =>
    ask({ method: 'PATCH', path: `${PATH}/${name}`, body: { enabled } }).then(again);
  const deeds: Column<Tenant> = {
    title: 'Actions',
    cell: (tenant) => (
      <>
        <button type="button" onClick={() => setEdited(tenant)}>
          Edit<span className="unseen"> {tenant.name}</span>
        </button>
        {tenant.enabled ? (
          <Action
            work={() => enable(tenant.name, false)}
            sure={`${tenant.name} has ${plural(tenant.use.devices, 'device')} and ${plural(tenant.use.connections, 'connection')}. They are disconnected, and its devices and tokens are refused. Its data stays.`}
          >
            Disable<span className="unseen"> {tenant.name}</span>
          </Action>
        ) : (
          <Action work={() => enable(tenant.name, true)} sure={`The tokens and ${plural(tenant.use.devices, 'device')} of ${tenant.name} are accepted again.`}>
            Enable<span className="unseen"> {tenant.name}</span>
          </Action>
        )}
      </>
    ),
  };
  return (
    <Panel
      title="Tenants"
      beside={
        mayChange && (
          <button type="button" onClick={() => setEdited('new')}>
            New tenant
          </button>
        )
      }
    >
      <Trouble problem={problem} />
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
              isFigure: true,
            })),
            { title: 'Hosts', cell: ({ hosts }) => hosts.join(', ') || '–' },
            ...(mayChange ? [deeds] : []),
          ]}
        />
      )}
      <Request asked={{ path: PATH }} command="holdfast tenant list" />
      {edited && <TenantForm tenant={edited === 'new' ? undefined : edited} close={() => setEdited(undefined)} again={again} />}
    </Panel>
  );
}

function TenantForm({ tenant, close, again }: { tenant: Tenant | undefined; close: () => void; again: () => void }) {
  const save = (data: FormData) => {
    const body = {
      hosts: typed(data, 'hosts').split(/[\s,]+/).filter(Boolean),
      id_scope: typed(data, 'scope') || null,
      quota: Object.fromEntries(QUOTAS.map(([what]) => [what, Number(typed(data, what)) || null])),
    };
    const saved = tenant
      ? ask({ method: 'PATCH', path: `${PATH}/${tenant.name}`, body, headers: { 'If-Match': `"${tenant.etag}"` } })
      : ask({ method: 'POST', path: PATH, body: { name: typed(data, 'name'), ...body } });
    return saved.finally(again);
  };
  return (
    <FormDialog title={tenant ? `Tenant ${tenant.name}` : 'New tenant'} doing={tenant ? 'Save' : 'Create'} close={close} work={save}>
      {!tenant && (
        <Field label="Name" hint="Small letters, digits and hyphens. A tenant cannot be renamed or deleted.">
          <input name="name" required spellCheck={false} autoCapitalize="off" />
        </Field>
      )}
      <Field label="Hosts" hint="The names that its devices dial, with commas between them">
        <input name="hosts" defaultValue={tenant?.hosts.join(', ')} spellCheck={false} autoCapitalize="off" />
      </Field>
      <Field label="Id scope" hint="For devices that register themselves; needs a host">
        <input name="scope" defaultValue={tenant?.id_scope ?? ''} spellCheck={false} autoCapitalize="off" />
      </Field>
      {QUOTAS.map(([what, label]) => (
        <Field key={what} label={`${label}, at most`}>
          <input name={what} type="number" min={1} placeholder="no bound" defaultValue={tenant?.quota[what] ?? ''} />
        </Field>
      ))}
    </FormDialog>
  );
}
