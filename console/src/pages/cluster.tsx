/** Nodes by zone, who leads what, and what is on its way elsewhere. */

import { ask } from '../api/ask';
import { useAsk } from '../api/hooks';
import type { Cluster as Known, Node, NodeHistory, Shard } from '../api/types';
import { consoles } from '../consoles';
import { count, plural, span } from '../format';
import { useMay } from '../session';
import type { Tone } from '../ui/basics';
import { Action, Badge, Code, Empty, Panel, View } from '../ui/basics';
import { Table } from '../ui/table';

const OFTEN_MS = 2_000;
const HISTORY_MS = 10_000;

const TONES: Record<string, Tone> = { up: 'good', draining: 'warn', drained: 'warn', joining: 'busy', leaving: 'busy', rebuilding: 'busy' };

export function Cluster() {
  const asked = { path: '/api/v1/cluster' };
  const { body, problem, again } = useAsk<Known>(asked, OFTEN_MS);
  const history = useAsk<{ nodes: NodeHistory[] }>({ path: '/api/v1/cluster/history' }, HISTORY_MS);
  const connections = (id: number) => history.body?.nodes.find((node) => node.id === id)?.connections.at(-1);
  const zones = Map.groupBy(body?.nodes ?? [], ({ zone }) => zone);
  return (
    <View title="Cluster" asked={asked} command="holdfast cluster status" problem={problem}>
      {body && (
        <>
          {body.worries.map((worry) => (
            <p key={worry.what} className={worry.serious ? 'trouble' : undefined}>
              <Badge tone={worry.serious ? 'bad' : 'warn'}>{worry.what}</Badge> <Code text={worry.advice} />
            </p>
          ))}
          <Moves cluster={body} />
          <div className="columns">
            {[...zones].map(([zone, nodes]) => (
              <Panel key={zone} title={zone || 'Without a zone'}>
                {nodes.map((node) => (
                  <NodeCard key={node.id} node={node} cluster={body} connections={connections(node.id)} again={again} />
                ))}
              </Panel>
            ))}
          </div>
          <Panel title={`${body.shards.length} shards, ${plural(body.replication, 'replica')} each`}>
            <Matrix cluster={body} />
          </Panel>
        </>
      )}
    </View>
  );
}

interface NodeCardProps {
  node: Node;
  cluster: Known;
  /** At the node's last sample. */
  connections: number | undefined;
  again: () => void;
}

function NodeCard({ node, cluster, connections, again }: NodeCardProps) {
  const devices = connections === undefined ? 'an unknown number of devices' : `about ${plural(connections, 'connected device')}`;
  const isAsked = node.id === cluster.answered_by;
  const origin = consoles(cluster).find(({ id }) => id === node.id)?.origin;
  const may = useMay();
  const isDraining = node.state.startsWith('drain');
  const set = (what: string) => ask({ method: 'POST', path: `/api/v1/cluster/nodes/${node.id}/${what}` }).then(again);
  return (
    <div className="node">
      <h3>
        Node {node.id} <Badge tone={TONES[node.state] ?? 'bad'}>{node.state}</Badge>
      </h3>
      <p className="dim">
        leads {node.leads} of {plural(node.replicas, 'replica')}, {node.version}
        {isAsked ? ', sends you this page' : ''}
        <br />
        {origin ? <a href={`${origin}/${location.hash}`}>{new URL(origin).host}</a> : node.http}, devices at {node.mqtt}
      </p>
      {node.fault && <p className="trouble">{node.fault}</p>}
      {node.unfit.map((unfit) => (
        <p key={unfit.reason}>
          <Badge tone="warn">{unfit.reason}</Badge> {unfit.detail}
        </p>
      ))}
      {may('cluster:write') &&
        (isDraining ? (
          <Action work={() => set('undrain')}>
            Undrain<span className="unseen"> node {node.id}</span>
          </Action>
        ) : (
          node.state === 'up' && (
            <Action
              work={() => set('drain')}
              sure={`Node ${node.id} hands the ${plural(node.leads, 'shard')} that it leads and ${devices} to the other nodes. Undrain reverses this.`}
            >
              Drain<span className="unseen"> node {node.id}</span>
            </Action>
          )
        ))}
    </div>
  );
}

function Moves({ cluster: { rebalance, moves } }: { cluster: Known }) {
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

function Matrix({ cluster: { shards, nodes, catalog } }: { cluster: Known }) {
  if (shards.length === 0) return <Empty>This node knows of no shard.</Empty>;
  const rows = [...shards.map((shard) => ({ ...shard, name: String(shard.id) })), { ...catalog, name: 'catalog' }];
  return (
    <Table
      label="Shards"
      rows={rows}
      id={({ name }) => name}
      empty=""
      columns={[
        { title: 'Shard', cell: ({ name }) => name },
        ...nodes.map((node) => ({ title: `Node ${node.id}`, cell: (shard: Shard) => place(shard, node.id) })),
        { title: 'Term', cell: ({ term }) => count(term), isFigure: true },
        { title: 'Entries', cell: ({ applied }) => count(applied), isFigure: true },
      ]}
    />
  );
}

function place({ leader, voters, learners, lag }: Shard, node: number) {
  const behind = lag.find(([id]) => id === node)?.[1] ?? 0;
  const note = behind > 0 ? `, ${count(behind)} behind` : '';
  if (leader === node) return <strong>leader</strong>;
  if (voters.includes(node)) return `follower${note}`;
  if (learners.includes(node)) return `learner${note}`;
  return <span className="dim">–</span>;
}
