/** Edge nodes: connection, backlog, modules and conflicts. On an edge, the page shows that edge. */

import { useState } from 'react';

import { encodeSegment, request } from '../api/client';
import { useQuery } from '../api/hooks';
import type { Edge, EdgeConflicts, EdgeRevocation, Edges as EdgeList, EdgeToken } from '../api/types';
import { bytes, plural } from '../format';
import { usePermissions } from '../session';
import type { Tone } from '../ui/basics';
import { Action, Badge, Copy, ErrorMessage, Field, FormDialog, formValue, Panel, RelativeTime, View } from '../ui/basics';
import { emptyText, Table } from '../ui/table';
import { Topology } from './cluster/topology';
import { EdgeLogs, EdgeSettings } from './edge-remote';
import { Trust } from './edge-trust';

const PATH = '/api/v1/edges';
const TONES: Record<string, Tone> = { connected: 'good', running: 'good', pending: 'busy', starting: 'busy', revoked: 'plain', unknown: 'warn' };

const State = ({ state }: { state: string }) => <Badge tone={TONES[state] ?? 'bad'}>{state}</Badge>;

const time = (at?: string | null) => (at ? <RelativeTime at={at} /> : '–');

export function Edges() {
  const can = usePermissions();
  const edges = useQuery<EdgeList>({ path: PATH }, 3_000);
  const [isCreating, setCreating] = useState(false);
  const [created, setCreated] = useState<EdgeToken>();
  const [revoked, setRevoked] = useState<EdgeRevocation>();
  const [selected, select] = useState<string>();
  const items = edges.body?.items ?? [];
  const isUpstream = edges.body?.is_edge === false;
  const canManage = isUpstream && can('credentials:manage');
  const shown = items.find(({ name }) => name === selected) ?? items[0];
  const revoke = async (name: string) => {
    setRevoked((await request<EdgeRevocation>({ method: 'POST', path: `${PATH}/${encodeSegment(name)}/revoke` })).body);
    edges.refresh();
  };
  const backlog = ({ backlog, connected }: Edge) =>
    backlog ? `${backlog.messages} (${bytes(backlog.bytes)} of ${bytes(backlog.limit_bytes)})${isUpstream && !connected ? ' at last contact' : ''}` : '–';
  return (
    <View title="Edges" apiRequest={{ path: PATH }} command="holdfast edge list" problem={edges.problem}>
      <Panel title={edges.body?.is_edge ? 'This edge' : 'Edges of the tenant'} headerActions={canManage && (<button type="button" onClick={() => setCreating(true)}>New edge</button>)}>
        {created && (
          <p role="status">
            Token for <code>holdfast edge init</code> on {created.name} (shown only once): <code>{created.token}</code> <Copy text={created.token} />
          </p>
        )}
        {revoked && (
          <p role="status">
            {revoked.name} is revoked. Devices whose keys to rotate: {revoked.keys_to_rotate.length} <Copy text={revoked.keys_to_rotate.join('\n')} />
          </p>
        )}
        <div className="edge-list">
          <Table
            label="Edges"
            rows={items}
            id={({ name }) => name}
            empty={emptyText(edges, 'The tenant has no edges.')}
            columns={[
              { title: 'Edge', cell: ({ name }) => (<button type="button" aria-pressed={name === shown?.name} onClick={() => select(name)}>{name}</button>) },
              { title: 'State', cell: ({ state }) => <State state={state} /> },
              { title: 'Problems', cell: ({ name, problems }) => (problems.length ? (<button type="button" className="quiet" title={problems.join('\n')} onClick={() => select(name)}><Badge tone="bad">{plural(problems.length, 'problem')}</Badge></button>) : '–') },
              { title: 'Last contact', cell: ({ last_contact }) => time(last_contact) },
              { title: 'Devices', cell: ({ devices }) => devices },
              { title: 'Backlog', cell: backlog },
              { title: 'Oldest unsent', cell: ({ backlog }) => time(backlog?.oldest_unsent_at) },
              { title: 'Dropped', cell: ({ dropped }) => dropped },
              { title: 'Damaged', cell: ({ damaged }) => damaged },
              { title: 'Lost in restore', cell: ({ lost_in_restore }) => lost_in_restore },
              { title: 'Rejected', cell: ({ rejected }) => rejected },
              { title: 'Parked', cell: ({ parked }) => parked },
              { title: 'Modules', cell: ({ modules }) => (modules.length ? `${modules.filter(({ healthy }) => healthy).length} of ${modules.length} healthy` : '–') },
              { title: 'Actions', cell: ({ name, state }) => canManage && state !== 'revoked' && (<Action action={() => revoke(name)} confirmText={`${name} will be disconnected, and can upload its backlog only after it enrolls again.`}>Revoke</Action>) },
            ]}
          />
        </div>
      </Panel>
      {shown && shown.problems.length > 0 && <Problems edge={shown} />}
      {shown && Boolean(shown.parked) && <Parked edge={shown} refresh={edges.refresh} />}
      {shown && <Modules edge={shown} />}
      {shown && <RuleFaults edge={shown} />}
      {shown && <EdgeSettings key={`settings ${shown.name}`} edge={shown} canChange={canManage} refresh={edges.refresh} />}
      {shown && can('credentials:manage') && <EdgeLogs key={`logs ${shown.name}`} edge={shown} />}
      {shown && isUpstream && <Trust key={`trust ${shown.name}`} name={shown.name} canManage={canManage} />}
      {shown && isUpstream && <Conflicts key={shown.name} name={shown.name} />}
      <Topology />
      {isCreating && (
        <FormDialog title="New edge" submitLabel="Create" close={() => setCreating(false)}
          action={async (data) => {
            setCreated((await request<EdgeToken>({ method: 'POST', path: PATH, body: { name: formValue(data, 'name') } })).body);
            edges.refresh();
          }}
        >
          <Field label="Name" hint="Up to 64 letters, digits and -._">
            <input name="name" required />
          </Field>
        </FormDialog>
      )}
    </View>
  );
}

function Problems({ edge }: { edge: Edge }) {
  return (
    <Panel title={`Problems of ${edge.name}`}>
      <ul>
        {edge.problems.map((problem) => (
          <li key={problem}>{problem}</li>
        ))}
      </ul>
    </Panel>
  );
}

function Parked({ edge, refresh }: { edge: Edge; refresh: () => void }) {
  const can = usePermissions();
  const canReplay = edge.connected && can('devices:write');
  const replay = async (body: { device?: string; discard?: boolean }) => {
    await request({ method: 'POST', path: `${PATH}/${encodeSegment(edge.name)}/replay`, body });
    refresh();
  };
  return (
    <Panel title={`Parked records of ${edge.name}`} headerActions={canReplay && <Action action={() => replay({})}>Offer again</Action>}>
      <Table label="Parked records" rows={edge.parked_devices ?? []} id={({ device }) => device} empty="The edge is counting its parked records."
        columns={[
          { title: 'Device', cell: ({ device }) => device },
          { title: 'Records', cell: ({ records }) => records },
          { title: 'Reason', cell: ({ reason }) => `The device ${reason}` },
          { title: 'Actions', cell: ({ device, records }) => canReplay && can('data:erase') && (<Action action={() => replay({ device, discard: true })} confirmText={`Up to ${records} records of ${device} will be deleted permanently.`}>Discard</Action>) },
        ]}
      />
    </Panel>
  );
}

function Modules({ edge }: { edge: Edge }) {
  return (
    <Panel title={`Modules of ${edge.name}`}>
      <Table label="Modules" rows={edge.modules} id={({ name }) => name} empty="The edge has no modules." isProse
        columns={[
          { title: 'Module', cell: ({ name }) => name },
          { title: 'State', cell: ({ state }) => <State state={state} /> },
          { title: 'Artifact', cell: ({ sha256 }) => sha256?.slice(0, 12) ?? '–' },
          { title: 'Restarts', cell: ({ restarts }) => restarts },
          { title: 'Error', cell: ({ error }) => error ?? '–' },
        ]}
      />
    </Panel>
  );
}

function RuleFaults({ edge }: { edge: Edge }) {
  return (
    <Panel title={`Rule faults on ${edge.name}`}>
      <Table label="Rule faults" rows={edge.rules ?? []} id={({ name }) => name} empty="The edge reports no faults of its rules." isProse
        columns={[
          { title: 'Rule', cell: ({ name, disabled }) => (disabled ? `${name} (disabled)` : name) },
          { title: 'Not evaluated', cell: ({ unevaluated }) => unevaluated.map(({ count, device, detail }) => `${count}, such as ${device}: ${detail}`).join('; ') || '–' },
          { title: 'Notifications being retried', cell: ({ retrying_notifications }) => retrying_notifications },
          { title: 'Failed notifications', cell: ({ failed_notifications }) => failed_notifications },
          { title: 'Error', cell: ({ error }) => error ?? '–' },
        ]}
      />
    </Panel>
  );
}

function Conflicts({ name }: { name: string }) {
  const conflicts = useQuery<EdgeConflicts>({ path: `${PATH}/${encodeSegment(name)}/conflicts` }, 30_000);
  return (
    <Panel title={`Conflicts of ${name}`}>
      <ErrorMessage problem={conflicts.problem} />
      <Table label="Conflicts" rows={conflicts.body?.items ?? []} id={({ device, path }) => `${device} ${path}`} empty={emptyText(conflicts, 'Upstream has applied all twin changes of local rules.')}
        columns={[
          { title: 'Time', cell: ({ at }) => time(at) },
          { title: 'Device', cell: ({ device }) => device },
          { title: 'Path', cell: ({ path }) => path },
          { title: 'Edge wrote', cell: ({ edge_value }) => JSON.stringify(edge_value) },
          { title: 'Upstream had', cell: ({ upstream_value }) => JSON.stringify(upstream_value) },
          { title: 'Reason', cell: ({ reason }) => reason },
        ]}
      />
    </Panel>
  );
}
