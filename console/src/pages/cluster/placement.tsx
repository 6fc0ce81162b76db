/** Draws the replicas of each node as a row with one cell per shard. */

import type { Cluster, Node, Shard } from '../../api/types';

const ROLES = ['leader', 'follower', 'learner', 'unavailable'];
/** More shards leave no room for their numbers. */
const NUMBERED_MAX = 32;

function role({ leader, voters, learners, progress }: Shard, { id, ready, state }: Node): string {
  if (leader === id) return 'leader';
  if (!voters.includes(id)) return learners.includes(id) ? 'learner' : 'none';
  if (progress?.lagging.includes(id)) return 'unavailable';
  return typeof leader === 'number' && (ready || state.startsWith('drain')) ? 'follower' : 'unavailable';
}

export const ShardPlacement = ({ cluster: { nodes, shards } }: { cluster: Cluster }) => (
  <div className="placement">
    {nodes.toSorted((a, b) => a.zone.localeCompare(b.zone)).map((node) => (
      <div key={node.id} role="img" aria-label={`Node ${node.id} leads ${node.leads} of its ${node.replicas} replicas`}>
        <span>
          Node {node.id} <small>{node.zone}</small>
        </span>
        <div>
          {shards.map((shard) => (
            <i key={shard.id} className={role(shard, node)} title={`Shard ${shard.id}: ${role(shard, node)}`}>
              {shards.length <= NUMBERED_MAX && shard.id}
            </i>
          ))}
        </div>
      </div>
    ))}
    <p className="bar">
      {ROLES.map((name) => (
        <small key={name}>
          <i className={name} /> {name}
        </small>
      ))}
    </p>
  </div>
);
