/** When a device came and went. */

import { useChanges } from '../../api/feed';
import type { Device } from '../../api/types';
import { Ago, Badge, Empty, Facts, Panel, Trouble } from '../../ui/basics';

export function Sessions({ device }: { device: Device }) {
  const { connection } = device;
  const { events, problem } = useChanges(device, 'session');
  return (
    <Panel title="Sessions">
      <Facts
        facts={[
          ['Now', connection.state],
          ['Since', <Ago key="since" at={connection.since} />],
          ['Protocol', connection.protocol ?? '–'],
          ['Node', connection.node ?? '–'],
          ['Keep-alive', connection.keep_alive_secs ? `${connection.keep_alive_secs} s` : '–'],
        ]}
      />
      <Trouble problem={problem} />
      {events?.length === 0 && <Empty>It neither came nor went among the last changes of its shard.</Empty>}
      <ol className="timeline">
        {events?.map((event) => (
          <li key={event.version}>
            <Ago at={event.time} />{' '}
            <Badge tone={event.change === 'connected' || event.change === 'resumed' ? 'good' : 'plain'}>{event.change}</Badge>{' '}
            {[event.protocol, event.node !== undefined && `node ${event.node}`, event.cause].filter(Boolean).join(', ')}
          </li>
        ))}
      </ol>
    </Panel>
  );
}
