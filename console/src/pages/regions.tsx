/** Linked stamps and replicated tenants: lag, the check of each standby, switchover, failover and conflicts. */

import { encodeSegment, request } from '../api/client';
import { useQuery } from '../api/hooks';
import type { Replication, Stamps, StandbyCheck } from '../api/types';
import { bytes, span } from '../format';
import { usePermissions } from '../session';
import type { Tone } from '../ui/basics';
import { Action, Badge, Panel, RelativeTime, View } from '../ui/basics';
import { emptyText, Table } from '../ui/table';
import { Topology } from './cluster/topology';
import { ConflictList } from './conflicts';
import { FailOverAll } from './failover-all';

const TONES: Record<string, Tone> = { up: 'good', down: 'bad', active: 'good', standby: 'plain', fenced: 'warn', moved: 'warn' };

const CHECK_TONES: Record<string, Tone> = { ready: 'good', not_ready: 'bad', data_loss: 'bad' };

const Verdict = ({ name }: { name: string }) => <Badge tone={CHECK_TONES[name] ?? 'warn'}>{name.replace('_', ' ')}</Badge>;

const State = ({ state }: { state: string }) => <Badge tone={TONES[state] ?? 'busy'}>{state}</Badge>;

const duration = (ms?: number | null) => (ms == null ? '–' : ms < 10_000 ? `${ms} ms` : span(ms));

const tenantPath = (tenant: string, rest: string) => `/api/v1/tenants/${encodeSegment(tenant)}/${rest}`;

export function Regions() {
  const can = usePermissions();
  const apiRequest = { path: '/api/v1/stamps' };
  const stamps = useQuery<Stamps>(apiRequest, 2_000);
  const tenants = stamps.body?.tenants ?? [];
  return (
    <View title="Regions" apiRequest={apiRequest} command="holdfast stamp status" problem={stamps.problem}>
      <Topology />
      <Panel title={stamps.body?.name ? `Links of stamp ${stamps.body.name}` : 'Links'}>
        <Table
          label="Linked stamps"
          rows={stamps.body?.links ?? []}
          id={({ name }) => name}
          empty={emptyText(stamps, 'No stamp is linked.')}
          columns={[
            { title: 'Stamp', cell: ({ name }) => name },
            { title: 'Link', cell: ({ state }) => <State state={state} /> },
            { title: 'Round trip', cell: ({ round_trip_ms }) => duration(round_trip_ms) },
            { title: 'Shards', cell: ({ shards }) => shards },
            { title: 'Feature level', cell: ({ feature_level }) => feature_level ?? '–' },
            { title: 'Problem', cell: ({ problems }) => problems.join('; ') || '–' },
            { title: 'Actions', cell: ({ name }) => can('tenants:write') && <FailOverAll from={name} tenants={tenants} refresh={stamps.refresh} /> },
          ]}
        />
      </Panel>
      <Panel title="Replicated tenants">
        <Table
          label="Replicated tenants"
          rows={tenants}
          id={({ tenant }) => tenant}
          empty={emptyText(stamps, 'No tenant is replicated.')}
          columns={[
            { title: 'Tenant', cell: ({ tenant }) => tenant },
            { title: 'State', cell: ({ state }) => <State state={state} /> },
            { title: 'Other stamp', cell: ({ peer, peer_state }) => `${peer ?? ''} (${peer_state ?? 'unknown'})` },
            { title: 'Standby', cell: ({ check }) => (check ? <Verdict name={check.result} /> : '–') },
            { title: 'Lag', cell: ({ lag_ms }) => duration(lag_ms) },
            { title: 'Backlog', cell: ({ backlog_bytes }) => bytes(backlog_bytes) },
            { title: 'Failover', cell: ({ automatic_failover, witness }) => (automatic_failover ? `automatic (${witness ?? ''})` : 'manual') },
            { title: 'Verified', cell: ({ verified_at }) => (verified_at ? <RelativeTime at={verified_at} /> : '–') },
            { title: 'Problem', cell: (it) => it.problem ?? (it.shards_copied < it.shards ? `${it.shards_copied} of ${it.shards} shards copied` : (it.history_gap?.reason ?? '–')) },
            { title: 'Actions', cell: (it) => can('tenants:write') && <RoleActions replication={it} refresh={stamps.refresh} /> },
          ]}
        />
      </Panel>
      <Findings checks={tenants.flatMap(({ check }) => check ?? [])} />
      {can('tenants:read') && tenants.filter(({ conflicts }) => conflicts > 0).map((it) => <ConflictList key={it.tenant} replication={it} />)}
    </View>
  );
}

function Findings({ checks }: { checks: StandbyCheck[] }) {
  const rows = checks.flatMap(({ tenant, findings }) => findings.map((finding) => ({ tenant, ...finding })));
  if (rows.length === 0) return null;
  return (
    <Panel title="Findings of the standby check">
      <Table
        label="Findings of the standby check"
        rows={rows}
        id={({ tenant, detail }) => `${tenant} ${detail}`}
        empty="There are no findings."
        columns={[
          { title: 'Tenant', cell: ({ tenant }) => tenant },
          { title: 'Severity', cell: ({ severity }) => <Verdict name={severity} /> },
          { title: 'Area', cell: ({ area }) => area.replace('_', ' ') },
          { title: 'Finding', cell: ({ detail }) => detail },
        ]}
      />
    </Panel>
  );
}

function RoleActions({ replication, refresh }: { replication: Replication; refresh: () => void }) {
  const { tenant, state, lag_ms } = replication;
  const to = (state === 'active' ? replication.peer : replication.stamp) ?? '';
  const findings = (replication.check?.findings ?? []).map(({ detail }) => ` Warning: ${detail}.`).join('');
  const post = (rest: string, body: object) => () => request({ method: 'POST', path: tenantPath(tenant, rest), body }).then(refresh);
  return (
    <>
      {(state === 'active' || state === 'standby') && (
        <Action action={post('switchover', { to })} confirmText={`Make ${to} the active stamp of ${tenant}? Writes pause briefly, and devices reconnect.${findings}`}>
          Switch over
        </Action>
      )}
      {replication.can_take_over && (
        <Action
          className="danger"
          action={post('failover', { accept_data_loss: true })}
          confirmText={`Take over ${tenant} without the active stamp? Writes of the last ${duration(lag_ms)} may be missing until it returns.${findings}`}
        >
          Fail over
        </Action>
      )}
    </>
  );
}
