/** Notifications that are queued or dead-lettered. */

import { request } from '../../api/client';
import { useQuery } from '../../api/hooks';
import type { Deliveries as DeliveryList, Delivery } from '../../api/types';
import { usePermissions } from '../../session';
import { Action, Badge, ErrorMessage, Panel, RelativeTime } from '../../ui/basics';
import { Table } from '../../ui/table';

export function Deliveries() {
  const can = usePermissions();
  const { body, problem, refresh } = useQuery<DeliveryList>({ path: '/api/v1/deliveries', query: { limit: 200 } }, 10_000);
  if (!body || body.items.length === 0) return <ErrorMessage problem={problem} />;
  const path = (delivery: Delivery) => `/api/v1/deliveries/${encodeURIComponent(delivery.id)}`;
  return (
    <Panel title="Undelivered notifications">
      <Table
        label="Notifications"
        rows={body.items}
        id={({ id }) => id}
        empty=""
        columns={[
          { title: 'Destination', cell: ({ to }) => to },
          { title: 'Alarm', cell: ({ rule, device, change }) => `${rule} on ${device}: ${change}` },
          {
            title: 'State',
            cell: ({ state }) => <Badge tone={state === 'dead' ? 'bad' : 'busy'}>{state}</Badge>,
          },
          { title: 'Since', cell: ({ since }) => <RelativeTime at={since} /> },
          { title: 'Reason', cell: ({ reason }) => reason },
          {
            title: 'Actions',
            cell: (delivery) =>
              can('twins:write') &&
              delivery.state === 'dead' && (
                <>
                  <Action action={() => request({ method: 'POST', path: `${path(delivery)}/replay` }).then(refresh)}>Replay</Action>{' '}
                  <Action
                    action={() => request({ method: 'DELETE', path: path(delivery) }).then(refresh)}
                    confirmText={`The notification about ${delivery.rule} on ${delivery.device} will not be sent to ${delivery.to}.`}
                  >
                    Discard
                  </Action>
                </>
              ),
          },
        ]}
      />
    </Panel>
  );
}
