/** The settings of the cluster and of the selected tenant, with their history. Every change is previewed first. */

import { useState } from 'react';

import { encodeSegment, request } from '../api/client';
import { useQuery } from '../api/hooks';
import type { Setting, SettingChange, SettingList, SettingsHistory, SettingsPatchResult } from '../api/types';
import { tenant as selectedTenant } from '../route';
import { useImplicitTenant, usePermissions, useSession } from '../session';
import { Action, Badge, ErrorMessage, Field, FormDialog, formValue, Panel, RelativeTime, Select, View } from '../ui/basics';
import type { Column } from '../ui/table';
import { emptyText, Table } from '../ui/table';

const SOURCES = { default: 'default', files: 'node files', cluster: 'set for the cluster', tenant: 'set for the tenant' };

const pathOf = (tenant: string | undefined) => (tenant ? `/api/v1/tenants/${encodeSegment(tenant)}/settings` : '/api/v1/settings');
const shown = (value: string | null | undefined) => value ?? 'not set';
const describe = ({ key, from, to, reset }: SettingChange) => `${key}: ${shown(from)} → ${shown(to)}${reset ? ' (reset)' : ''}`;

interface Preview {
  values: Record<string, string | null>;
  result: SettingsPatchResult;
}

export function Settings() {
  const implicit = useImplicitTenant();
  const tenant = useSession().tenant ?? (selectedTenant() || implicit);
  const canReadCluster = usePermissions()('node:read');
  const [scope, setScope] = useState(canReadCluster ? 'cluster' : 'tenant');
  const options = [['cluster', 'Cluster'], ['tenant', `Tenant ${tenant}`]] as const;
  const selected = scope === 'tenant' ? tenant : undefined;
  return (
    <View title="Settings" apiRequest={{ path: pathOf(selected) }} tools={canReadCluster && <Select label="Scope" value={scope} options={options} set={setScope} />}>
      <ScopeSettings key={selected} tenant={selected} />
    </View>
  );
}

function ScopeSettings({ tenant }: { tenant: string | undefined }) {
  const path = pathOf(tenant);
  const canEdit = usePermissions()(tenant ? 'data:erase' : 'cluster:write');
  const list = useQuery<SettingList>({ path }, 5_000);
  const history = useQuery<SettingsHistory>({ path: `${path}/history` }, 5_000);
  const [search, setSearch] = useState('');
  const [edited, setEdited] = useState<Setting>();
  const [preview, setPreview] = useState<Preview>();
  const patch = (body: object) => request<SettingsPatchResult>({ method: 'PATCH', path, body });
  const review = async (values: Preview['values']) => setPreview({ values, result: (await patch({ values, dry_run: true })).body });
  const apply = ({ values, result }: Preview) =>
    patch({ values, confirm: result.deletions.length > 0, if_version: result.version }).finally(() => {
      list.refresh();
      history.refresh();
    });
  const actions: Column<Setting> = {
    title: 'Actions',
    cell: (setting) => (
      <>
        <button type="button" onClick={() => setEdited(setting)}>
          Edit<span className="visually-hidden"> {setting.key}</span>
        </button>
        {setting.source === (tenant ? 'tenant' : 'cluster') && (
          <Action action={() => review({ [setting.key]: null })}>
            Reset<span className="visually-hidden"> {setting.key}</span>
          </Action>
        )}
      </>
    ),
  };
  const scope = tenant ? `tenant ${tenant}` : 'the cluster';
  return (
    <>
      <Panel
        title={`Values of ${scope}`}
        headerActions={<input type="search" aria-label="Filter keys" placeholder="Filter keys" value={search} onChange={(event) => setSearch(event.target.value)} />}
      >
        <ErrorMessage problem={list.problem} />
        <Table
          label="Settings"
          isProse
          rows={list.body?.items.filter(({ key }) => key.includes(search.trim().toLowerCase())) ?? []}
          id={({ key }) => key}
          empty={emptyText(list, 'No key matches.')}
          columns={[
            { title: 'Key', cell: ({ key }) => key },
            { title: 'Value', cell: ({ value }) => <code>{shown(value)}</code> },
            { title: 'Source', cell: (setting) => <Source setting={setting} /> },
            { title: 'Changes', cell: ({ reloadable }) => (reloadable ? 'at once' : 'at restart') },
            ...(canEdit ? [actions] : []),
          ]}
        />
      </Panel>
      <Panel title="History">
        <ErrorMessage problem={history.problem} />
        <Table
          label="Changes"
          isProse
          rows={history.body?.items ?? []}
          id={({ version }) => String(version)}
          empty={emptyText(history, 'No setting was changed yet.')}
          columns={[
            { title: 'When', cell: ({ at }) => <RelativeTime at={at} /> },
            { title: 'By', cell: ({ by }) => by },
            { title: 'Change', cell: ({ changes }) => changes.map((change) => <div key={change.key}>{describe(change)}</div>) },
          ]}
        />
      </Panel>
      {edited && (
        <FormDialog title={edited.key} submitLabel="Review" close={() => setEdited(undefined)} action={(data) => review({ [edited.key]: formValue(data, 'value') })}>
          <Field label="Value" hint={`Written as in node.toml; the quotes of a string are optional. Default: ${shown(edited.default)}`}>
            <textarea name="value" required rows={3} defaultValue={edited.value ?? ''} spellCheck={false} autoCapitalize="off" />
          </Field>
        </FormDialog>
      )}
      {preview && !edited && <ReviewDialog scope={scope} result={preview.result} apply={() => apply(preview)} close={() => setPreview(undefined)} />}
    </>
  );
}

const Source = ({ setting: { source, nodes } }: { setting: Setting }) => (
  <>
    {SOURCES[source]}
    {nodes.map(({ node, differs, file_value, needs_restart }) => (
      <div key={node}>
        {differs && <><Badge tone="warn">file of node {node} differs</Badge> {shown(file_value)} </>}
        {needs_restart && <Badge tone="warn">node {node} needs a restart</Badge>}
      </div>
    ))}
  </>
);

interface ReviewProps {
  scope: string;
  result: SettingsPatchResult;
  apply: () => Promise<unknown>;
  close: () => void;
}

const ReviewDialog = ({ scope, result: { changes, deletions, needs_restart }, apply, close }: ReviewProps) => (
  <FormDialog title={`Change the settings of ${scope}`} submitLabel="Apply" close={close} action={apply}>
    <p>{changes.map(describe).join('; ') || 'The key is already set to this value.'}</p>
    {needs_restart.length > 0 && <p>The change takes effect on each node when it restarts.</p>}
    {deletions.map(({ key, detail }) => (
      <p key={key} className="error">{detail}</p>
    ))}
    {deletions.length > 0 && (
      <label className="check">
        <input type="checkbox" required /> Delete this data permanently
      </label>
    )}
  </FormDialog>
);
