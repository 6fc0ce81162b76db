/** The audit log: changes, sensitive reads and denied requests. */

import type { Query } from '../api/client';
import { shellQuote } from '../api/client';
import { useQuery } from '../api/hooks';
import type { AuditRecord, Page } from '../api/types';
import { dateTime } from '../format';
import { useQueryParam } from '../route';
import { Empty, ErrorMessage, Select, TextFilter, View } from '../ui/basics';
import { Table } from '../ui/table';

const TIME_RANGES = [
  ['-5m', 'last 5 minutes'],
  ['-1h', 'last hour'],
  ['-24h', 'last 24 hours'],
  ['-7d', 'last 7 days'],
  ['-30d', 'last 30 days'],
] as const;
const KINDS = [
  ['', 'all'],
  ['changed', 'changes'],
  ['read', 'secret reads and method calls'],
  ['refused', 'denied requests'],
] as const;
const RECORDS_MAX = 500;

const who = ({ who, name }: AuditRecord) => (name ? `${name} (${who})` : who);

export function Audit() {
  const [since, setSince] = useQueryParam('since', '-24h');
  const [kind, setKind] = useQueryParam('kind');
  const [device, setDevice] = useQueryParam('device');
  const query = { since, kind, device };
  const command = ['holdfast audit list', `--since ${since.slice(1)}`, kind && `--kind ${kind}`, device && `--device ${shellQuote(device)}`];
  return (
    <View title="Audit" apiRequest={{ path: '/api/v1/audit', query }} command={command.filter(Boolean).join(' ')}>
      <p className="bar">
        <Select label="Time range" value={since} options={TIME_RANGES} set={setSince} />
        <Select label="Type" value={kind} options={KINDS} set={setKind} />
        <TextFilter label="Device" value={device} set={setDevice} />
      </p>
      <AuditTable query={query} />
    </View>
  );
}

/** Shows one page of records, newest first. The API returns them oldest first. */
export function AuditTable({ query }: { query: Query }) {
  const apiRequest = { path: '/api/v1/audit', query: { since: '-30d', limit: RECORDS_MAX, ...query } };
  const { body, problem } = useQuery<Page<AuditRecord>>(apiRequest);
  const rows = (body?.items ?? []).toReversed();
  return (
    <>
      <ErrorMessage problem={problem} />
      {body?.next && <Empty>Showing only the oldest {RECORDS_MAX} records. Select a shorter time range to see newer ones.</Empty>}
      {body && (
        <Table
          label="Audit records"
          rows={rows}
          id={({ chain, seq }) => `${chain} ${seq}`}
          empty="No audit records."
          columns={[
            { title: 'Time', cell: ({ at }) => dateTime(at) },
            { title: 'Actor', cell: who },
            { title: 'Operation', cell: ({ kind, what, count }) => `${kind}: ${what}${count > 1 ? ` (${count} times)` : ''}` },
            { title: 'Target', cell: ({ object }) => object },
            { title: 'Change', cell: ({ after }) => after && <code>{JSON.stringify(after)}</code> },
            { title: 'Source', cell: ({ from }) => from },
          ]}
        />
      )}
    </>
  );
}
