/** Draws this cluster between its edges and its linked regions. */

import type { LucideIcon } from 'lucide-react';
import { Globe, Router, Server } from 'lucide-react';

import { useQuery } from '../../api/hooks';
import type { Edges, Stamps } from '../../api/types';
import { count, plural } from '../../format';
import { to } from '../../route';
import { usePermissions, useSession } from '../../session';
import { Badge, Panel } from '../../ui/basics';
import { emptyText } from '../../ui/table';

const POLL_MS = 5_000;
const PEERS_MAX = 8;

interface Peer {
  name: string;
  state: string;
  isHealthy: boolean;
  note: string;
}

export function Topology() {
  const { cluster } = useSession();
  const canReadCluster = usePermissions()('cluster:read');
  const edges = useQuery<Edges>({ path: '/api/v1/edges' }, POLL_MS);
  const stamps = useQuery<Stamps>(canReadCluster ? { path: '/api/v1/stamps' } : null, POLL_MS);
  const sites = edges.body?.items.map(({ name, state, connected, problems, devices, backlog }) => ({
    name,
    state,
    isHealthy: connected && problems.length === 0,
    note: plural(devices, 'device') + (backlog ? `, backlog ${count(backlog.messages)}` : ''),
  }));
  const regions = stamps.body?.links.map(({ name, state, problems, round_trip_ms }) => ({
    name,
    state,
    isHealthy: state === 'up' && problems.length === 0,
    note: plural(stamps.body?.tenants.filter(({ peer }) => peer === name).length ?? 0, 'replicated tenant') + (typeof round_trip_ms === 'number' ? `, round trip ${round_trip_ms} ms` : ''),
  }));
  return (
    <Panel title="Topology">
      <div className="topology">
        <Peers page="edges" icon={Router} peers={edges.problem ? [] : sites} empty={emptyText(edges, 'No edges')} />
        <div className="hub">
          <Server />
          <strong>{edges.body?.is_edge ? 'Upstream' : (stamps.body?.name ?? cluster)}</strong>
        </div>
        {canReadCluster && <Peers page="regions" icon={Globe} peers={stamps.problem ? [] : regions} empty={emptyText(stamps, 'No linked regions')} />}
      </div>
    </Panel>
  );
}

const Peers = ({ page, icon: Icon, peers = [], empty }: { page: string; icon: LucideIcon; peers: Peer[] | undefined; empty: string }) => (
  <ul>
    {peers.toSorted((a, b) => Number(a.isHealthy) - Number(b.isHealthy)).slice(0, PEERS_MAX).map(({ name, state, isHealthy, note }) => (
      <li key={name} className={isHealthy ? 'tone-good' : 'tone-bad'}>
        <a href={to([page])}>
          <Icon /> <b>{name}</b> <Badge tone={isHealthy ? 'good' : 'bad'}>{state}</Badge>
          <br />
          <small>{note}</small>
        </a>
      </li>
    ))}
    {(peers.length === 0 || peers.length > PEERS_MAX) && (
      <li>
        <span className="dim">
          <Icon /> {peers.length === 0 ? empty : `${count(peers.length - PEERS_MAX)} more`}
        </span>
      </li>
    )}
  </ul>
);
