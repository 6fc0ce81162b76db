/** Cluster status: nodes by zone, shard leaders and replica moves. */

import { request } from '../api/client';
import { useQuery } from '../api/hooks';
import type { Cluster as ClusterStatus, ClusterHistory, Node, Shard } from '../api/types';
import { consoles } from '../consoles';
import { count, plural, span } from '../format';
import { usePermissions } from '../session';
import type { Tone } from '../ui/basics';
import { Action, Badge, Code, Empty, Panel, View } from '../ui/basics';
import { Table } from '../ui/table';

const POLL_MS = 2_000;
const HISTORY_MS = 10_000;

const TONES: Record<string, Tone> = { up: 'good', draining: 'warn', drained: 'warn', joining: 'busy', leaving: 'busy', rebuilding: 'busy' };

export function Cluster() {
  const apiRequest = { path: '/api/v1/cluster' };
  const { body, problem, refresh } = useQuery<ClusterStatus>(apiRequest, POLL_MS);
  const history = useQuery<ClusterHistory>({ path: '/api/v1/cluster/history' }, HISTORY_MS);
  const connections = (id: number) => history.body?.nodes.find((node) => node.id === id)?.connections.at(-1);
  const zones = Map.groupBy(body?.nodes ?? [], ({ zone }) => zone);
  return (
    <View title="Cluster" apiRequest={apiRequest} command="holdfast status" problem={problem}>
      {body && (
        <>
          {body.health_issues.map((issue) => (
            <p key={issue.what} className={issue.serious ? 'error' : undefined}>
              <Badge tone={issue.serious ? 'bad' : 'warn'}>{issue.what}</Badge> <Code text={issue.advice} />
            </p>
          ))}
          <Moves cluster={body} />
          <div className="columns">
            {[...zones].map(([zone, nodes]) => (
              <Panel key={zone} title={zone || 'No zone'}>
                {nodes.map((node) => (
                  <NodeCard key={node.id} node={node} cluster={body} connections={connections(node.id)} refresh={refresh} />
                ))}
              </Panel>
            ))}
          </div>
          <Panel title={`${body.shards.length} shards, ${plural(body.replication, 'replica')} each`}>
            <ShardTable cluster={body} />
          </Panel>
        </>
      )}
    </View>
  );
}

interface NodeCardProps {
  node: Node;
  cluster: ClusterStatus;
  /** At the node's last sample. */
  connections: number | undefined;
  refresh: () => void;
}

function NodeCard({ node, cluster, connections, refresh }: NodeCardProps) {
  const devices = connections === undefined ? 'an unknown number of devices' : `about ${plural(connections, 'connected device')}`;
  const isServingPage = node.id === cluster.answered_by;
  const origin = consoles(cluster).find(({ id }) => id === node.id)?.origin;
  const can = usePermissions();
  const isDraining = node.state.startsWith('drain');
  const set = (what: string) => request({ method: 'POST', path: `/api/v1/cluster/nodes/${node.id}/${what}` }).then(refresh);
  return (
    <div className="node">
      <h3>
        Node {node.id} <Badge tone={TONES[node.state] ?? 'bad'}>{node.state}</Badge>
      </h3>
      <p className="dim">
        Leader for {node.leads} of {plural(node.replicas, 'replica')}, {node.version}
        {isServingPage ? ', serving this page' : ''}
        <br />
        {origin ? <a href={`${origin}/${location.hash}`}>{new URL(origin).host}</a> : node.http}, MQTT at {node.mqtt}
      </p>
      {node.fault && <p className="error">{node.fault}</p>}
      {node.unfit.map((unfit) => (
        <p key={unfit.reason}>
          <Badge tone="warn">{unfit.reason}</Badge> {unfit.detail}
        </p>
      ))}
      {can('cluster:write') &&
        (isDraining ? (
          <Action action={() => set('undrain')}>
            Undrain<span className="visually-hidden"> node {node.id}</span>
          </Action>
        ) : (
          node.state === 'up' && (
            <Action
              action={() => set('drain')}
              confirmText={`Draining node ${node.id} transfers the leadership of ${plural(node.leads, 'shard')} and moves ${devices} to the other nodes. Use Undrain to return it to service.`}
            >
              Drain<span className="visually-hidden"> node {node.id}</span>
            </Action>
          )
        ))}
    </div>
  );
}

function Moves({ cluster: { rebalance, moves } }: { cluster: ClusterStatus }) {
  if (moves.length === 0) return null;
  const { replicas_done = 0, replicas_total = moves.length, seconds_left = null } = rebalance ?? {};
  return (
    <p role="status">
      <label>
        {replicas_done} of {plural(replicas_total, 'replica')} moved{' '}
        <progress value={replicas_done} max={replicas_total} />
      </label>{' '}
      {seconds_left !== null && `about ${span(seconds_left * 1000)} left`}
    </p>
  );
}

function ShardTable({ cluster: { shards, nodes, catalog } }: { cluster: ClusterStatus }) {
  if (shards.length === 0) return <Empty>This node has no shard information.</Empty>;
  const rows = [...shards.map((shard) => ({ ...shard, name: String(shard.id) })), { ...catalog, name: 'catalog' }];
  return (
    <Table
      label="Shards"
      rows={rows}
      id={({ name }) => name}
      empty=""
      columns={[
        { title: 'Shard', cell: ({ name }) => name },
        ...nodes.map((node) => ({ title: `Node ${node.id}`, cell: (shard: Shard) => replicaRole(shard, node.id) })),
        { title: 'Term', cell: ({ term }) => count(term), isNumeric: true },
        { title: 'Applied index', cell: ({ applied }) => count(applied), isNumeric: true },
      ]}
    />
  );
}

function replicaRole({ leader, voters, learners, lag }: Shard, node: number) {
  const behind = lag.find(([id]) => id === node)?.[1] ?? 0;
  const note = behind > 0 ? `, lag ${count(behind)}` : '';
  if (leader === node) return <strong>leader</strong>;
  if (voters.includes(node)) return `follower${note}`;
  if (learners.includes(node)) return `learner${note}`;
  return <span className="dim">–</span>;
}
