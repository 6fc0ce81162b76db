/** Messages of a device that were permanently rejected. */

import { encodeSegment, request } from '../../api/client';
import { useQuery } from '../../api/hooks';
import type { RejectedMessages } from '../../api/types';
import { plural } from '../../format';
import { usePermissions } from '../../session';
import { Action, ErrorMessage, Panel, RelativeTime } from '../../ui/basics';
import { emptyText, Table } from '../../ui/table';

const REFRESH_MS = 3_000;

export function RejectedMessages({ id }: { id: string }) {
  const can = usePermissions();
  const path = `/api/v1/devices/${encodeSegment(id)}/rejected`;
  const list = useQuery<RejectedMessages>({ path }, REFRESH_MS);
  const total = list.body?.total ?? 0;
  return (
    <>
      <ErrorMessage problem={list.problem} />
      <Panel
        title={total > 0 ? `Rejected messages (${total} in total)` : 'Rejected messages'}
        headerActions={
          total > 0 &&
          can('messages:write') && (
            <Action action={() => request({ method: 'DELETE', path }).then(list.refresh)} confirmText={`This deletes the record of ${plural(total, 'rejected message')} of ${id}.`}>
              Clear
            </Action>
          )
        }
      >
        <Table
          label="Rejected messages"
          rows={[...(list.body?.items ?? [])].reverse()}
          id={({ number }) => String(number)}
          empty={emptyText(list, 'No rejected messages.')}
          columns={[
            { title: 'Time', cell: ({ at }) => <RelativeTime at={at} /> },
            { title: 'Topic', cell: ({ topic }) => <code>{topic}</code> },
            { title: 'Reason', cell: ({ reason, detail }) => `${reason}: ${detail}` },
            { title: 'Bytes', cell: ({ payload_bytes }) => payload_bytes, isNumeric: true },
            { title: 'Payload preview', cell: ({ payload_start }) => <code>{payload_start}</code> },
          ]}
        />
      </Panel>
    </>
  );
}
