/** The headline figures of the home page. Each tile links to the page that explains it. */

import { Activity, Cpu, DatabaseBackup, Globe, Info, OctagonAlert, Server, Target, Timer, TriangleAlert, Wifi, WifiOff } from 'lucide-react';

import { Problem } from '../../api/client';
import type { OpenAlarms } from '../../api/counts';
import type { QueryResult } from '../../api/hooks';
import { useQuery } from '../../api/hooks';
import type { Backups, Cluster, ClusterHistory, DeviceCount, Slos, Stamps } from '../../api/types';
import { ago, count, number, plural, span } from '../../format';
import { to } from '../../route';
import { usePermissions } from '../../session';
import type { TileContent } from '../../ui/tile';
import { Tile } from '../../ui/tile';
import { needsAttention, severityTone } from '../alarms/model';
import { useRecentHistory } from '../history';

const POLL_MS = 15_000;
const SEVERITY_TILES = [
  ['critical', 'Critical alarms', OctagonAlert],
  ['warning', 'Warning alarms', TriangleAlert],
  ['info', 'Info alarms', Info],
] as const;

const UNAVAILABLE = new Problem(503, 'shards-unavailable', 'Shards are unavailable');

/** Without a leader, requests take many seconds to fail. Their previous results are not current meanwhile. */
const unlessUnavailable = <T,>(cluster: QueryResult<Cluster>, query: QueryResult<T>) => (cluster.body?.shards.some(({ leader }) => typeof leader !== 'number') ? { problem: UNAVAILABLE } : query);

export function Tiles({ alarms, cluster }: { alarms: QueryResult<OpenAlarms[]>; cluster: QueryResult<Cluster> }) {
  const can = usePermissions();
  const devices = unlessUnavailable(cluster, useQuery<DeviceCount>({ method: 'POST', path: '/api/v1/query', body: { by: ['connected'] } }, POLL_MS));
  const slos = useQuery<Slos>({ path: '/api/v1/slos' }, POLL_MS);
  return (
    <section className="tiles" aria-label="Key figures">
      <Tile label="Registered" icon={Cpu} href={to(['devices'])} query={devices} show={(all) => ({ value: count(all.count), note: 'In this tenant' })} />
      <Tile label="Online" icon={Wifi} href={to(['devices'], { where: 'connected' })} query={devices} show={(all) => connectionShare(all, true)} />
      <Tile label="Offline" icon={WifiOff} href={to(['devices'], { where: 'NOT connected' })} query={devices} show={(all) => connectionShare(all, false)} />
      {SEVERITY_TILES.map(([severity, label, icon]) => (
        <Tile key={severity} label={label} icon={icon} href={to(['alarms'], { severity })} query={unlessUnavailable(cluster, alarms)} show={(open) => alarmCount(open, severity)} />
      ))}
      <Tile label="Error budget" icon={Target} href={to(['slos'])} query={unlessUnavailable(cluster, slos)} show={errorBudget} />
      {can('cluster:read') && <ClusterTiles cluster={cluster} />}
    </section>
  );
}

function ClusterTiles({ cluster }: { cluster: QueryResult<Cluster> }) {
  const canReadBackups = usePermissions()('backup:read');
  const history = useRecentHistory();
  const backups = useQuery<Backups>(canReadBackups ? { path: '/api/v1/backups' } : null, POLL_MS);
  const stamps = useQuery<Stamps>({ path: '/api/v1/stamps' }, POLL_MS);
  const href = to(['cluster']);
  return (
    <>
      <Tile label="Message rate" icon={Activity} href={href} query={history} show={messageRate} />
      <Tile label="Write p99" icon={Timer} href={href} query={unlessUnavailable(cluster, history)} show={latency} />
      <Tile label="Nodes up" icon={Server} href={href} query={cluster} show={nodeCount} />
      {canReadBackups && (
        <Tile<Backups | null> label="Backup age" icon={DatabaseBackup} href={to(['backups'])} query={backups.problem?.kind === 'no-depot' ? { body: null } : backups} show={(body) => backupAge(body, backups.at)} />
      )}
      {stamps.body?.tenants.length === 0 ? (
        <Tile label="Replication lag" icon={Globe} href={href} query={cluster} show={followerLag} />
      ) : (
        <Tile label="Replication lag" icon={Globe} href={to(['regions'])} query={stamps} show={regionLag} />
      )}
    </>
  );
}

export function connectionShare({ count: total, groups }: DeviceCount, connected: boolean): TileContent {
  const matching = groups?.find((group) => group.connected === connected)?.count ?? 0;
  const percent = (connected ? Math.floor : Math.ceil)((1000 * matching) / Math.max(1, total)) / 10;
  return { value: count(matching), note: `${percent} % of the fleet`, tone: connected && matching > 0 ? 'good' : 'plain' };
}

function alarmCount(open: OpenAlarms[], severity: string): TileContent {
  const { alarms = [], isComplete = false } = open.find((each) => each.severity === severity) ?? {};
  const more = isComplete ? '' : '+';
  return { value: count(alarms.length) + more, note: `${alarms.filter(needsAttention).length}${more} unacknowledged`, tone: alarms.length > 0 ? severityTone(severity) : 'plain' };
}

/** Most urgent first. */
const SLO_STATES = ['fast_burn', 'spent', 'slow_burn', 'stale', 'ok', 'no_data'];

function errorBudget({ items }: Slos): TileContent {
  const [worst] = items.toSorted((a, b) => SLO_STATES.indexOf(a.state) - SLO_STATES.indexOf(b.state) || (a.budget_remaining ?? 1) - (b.budget_remaining ?? 1));
  if (!worst) return { value: '–', note: 'No SLO is defined' };
  return {
    value: typeof worst.budget_remaining === 'number' ? `${Math.max(0, Math.floor(worst.budget_remaining * 100))} % left` : '–',
    note: `${worst.name}: ${worst.state.replace('_', ' ')}`,
    tone: (['bad', 'bad', 'warn', 'warn', 'good'] as const)[SLO_STATES.indexOf(worst.state)],
  };
}

const latest = ({ nodes }: ClusterHistory, metric: 'messages_per_sec' | 'refused_per_sec' | 'commit_p99_ms') => nodes.flatMap((node) => (node.reachable ? (node[metric].at(-1) ?? []) : []));
const sum = (values: number[]) => Math.round(10 * values.reduce((a, b) => a + b, 0)) / 10;

function messageRate(history: ClusterHistory): TileContent {
  const [stored, rejected] = [latest(history, 'messages_per_sec'), sum(latest(history, 'refused_per_sec'))];
  if (stored.length === 0) return { value: '–', note: 'No sample yet' };
  return { value: `${number(sum(stored))}/s`, ...(rejected > 0 ? { note: `${number(rejected)}/s rejected`, tone: 'warn' } : { note: 'All tenants' }) };
}

function latency(history: ClusterHistory): TileContent {
  const values = latest(history, 'commit_p99_ms');
  return values.length > 0 ? { value: `${number(Number(Math.max(...values).toPrecision(3)))} ms`, note: 'Slowest node' } : { value: '–', note: 'No recent writes' };
}

function nodeCount({ nodes, health_issues: issues }: Cluster): TileContent {
  const up = nodes.filter(({ state }) => state === 'up').length;
  return { value: `${up} of ${nodes.length}`, note: plural(issues.length, 'health issue'), tone: issues.some(({ serious }) => serious) ? 'bad' : up < nodes.length ? 'warn' : 'good' };
}

function backupAge(backups: Backups | null, now: number): TileContent {
  if (!backups?.depot) return { value: 'None', note: 'Not configured', tone: 'warn' };
  if (!backups.restorable) return { value: 'None', note: 'No restore point', tone: 'bad' };
  const value = span(now - Date.parse(backups.restorable));
  if (backups.trouble || backups.problems.length > 0) return { value, note: 'Backup problem', tone: 'bad' };
  return backups.last_passed ? { value, note: `Tested ${ago(backups.last_passed.at)}`, tone: 'good' } : { value, note: 'No restore drill yet' };
}

function followerLag({ shards }: Cluster): TileContent {
  if (shards.some(({ leader }) => typeof leader !== 'number')) return { value: 'Unknown', note: 'A shard has no leader', tone: 'bad' };
  return { value: count(Math.max(0, ...shards.flatMap(({ lag }) => lag.map(([, entries = 0]) => entries)))), note: 'Log entries, at most' };
}

function regionLag({ tenants }: Stamps): TileContent {
  const failing = tenants.find(({ problem }) => problem);
  const lags = tenants.flatMap(({ lag_ms }) => lag_ms ?? []);
  const value = lags.length < tenants.length ? 'Unknown' : `${number(Math.max(...lags) / 1000)} s`;
  return failing ? { value, note: `Problem in ${failing.tenant}`, tone: 'bad' } : { value, note: 'Between regions' };
}
