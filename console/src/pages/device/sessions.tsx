/** The connection history of a device. */

import { useChanges } from '../../api/feed';
import type { Device } from '../../api/types';
import { Badge, Empty, ErrorMessage, Panel, PropertyList, RelativeTime } from '../../ui/basics';

export function Sessions({ device }: { device: Device }) {
  const { connection } = device;
  const { events, problem } = useChanges(device, 'session');
  return (
    <Panel title="Sessions">
      <PropertyList
        properties={[
          ['State', connection.state],
          ['Since', <RelativeTime key="since" at={connection.since} />],
          ['Protocol', connection.protocol ?? '–'],
          ['Node', connection.node ?? '–'],
          ['Keep-alive', connection.keep_alive_secs ? `${connection.keep_alive_secs} s` : '–'],
        ]}
      />
      <ErrorMessage problem={problem} />
      {events?.length === 0 && <Empty>No connection events for this device in the shard&apos;s recent changes.</Empty>}
      <ol className="timeline">
        {events?.map((event) => (
          <li key={event.version}>
            <RelativeTime at={event.time} />{' '}
            <Badge tone={event.change === 'connected' || event.change === 'resumed' ? 'good' : 'plain'}>{event.change}</Badge>{' '}
            {[event.protocol, event.node !== undefined && `node ${event.node}`, event.cause].filter(Boolean).join(', ')}
          </li>
        ))}
      </ol>
    </Panel>
  );
}
