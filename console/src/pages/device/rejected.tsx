/** Messages of a device that were permanently rejected. */

import { ask, part } from '../../api/ask';
import { useAsk } from '../../api/hooks';
import { plural } from '../../format';
import { useMay } from '../../session';
import { Action, Ago, Panel, Trouble } from '../../ui/basics';
import { emptyText, Table } from '../../ui/table';

const REFRESH_MS = 3_000;

interface RejectedMessage {
  number: number;
  at: string;
  topic: string;
  reason: string;
  detail: string;
  payload_bytes: number;
  payload_start: string;
}

export function RejectedMessages({ id }: { id: string }) {
  const may = useMay();
  const path = `/api/v1/devices/${part(id)}/rejected`;
  const list = useAsk<{ items: RejectedMessage[]; total: number }>({ path }, REFRESH_MS);
  const total = list.body?.total ?? 0;
  return (
    <>
      <Trouble problem={list.problem} />
      <Panel
        title={total > 0 ? `Rejected messages (${total} in total)` : 'Rejected messages'}
        beside={
          total > 0 &&
          may('messages:write') && (
            <Action work={() => ask({ method: 'DELETE', path }).then(list.again)} sure={`This deletes the record of ${plural(total, 'rejected message')} of ${id}.`}>
              Clear
            </Action>
          )
        }
      >
        <Table
          label="Rejected messages"
          rows={[...(list.body?.items ?? [])].reverse()}
          id={({ number }) => String(number)}
          empty={emptyText(list, 'No message of this device was rejected.')}
          columns={[
            { title: 'Time', cell: ({ at }) => <Ago at={at} /> },
            { title: 'Topic', cell: ({ topic }) => <code>{topic}</code> },
            { title: 'Reason', cell: ({ reason, detail }) => `${reason}: ${detail}` },
            { title: 'Bytes', cell: ({ payload_bytes }) => payload_bytes, isFigure: true },
            { title: 'Start of the payload', cell: ({ payload_start }) => <code>{payload_start}</code> },
          ]}
        />
      </Panel>
    </>
  );
}
