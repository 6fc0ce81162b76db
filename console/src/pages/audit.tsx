/** The audit log: changes, sensitive reads and denied requests. */

import type { Query } from '../api/client';
import { shellQuote } from '../api/client';
import { usePages } from '../api/pages';
import type { AuditRecord } from '../api/types';
import { dateTime } from '../format';
import { useQueryParam } from '../route';
import { bounds, useTimeRange } from '../time-range';
import { Badge, ErrorMessage, PropertyList, Select, TextFilter, View } from '../ui/basics';
import { emptyText, Table } from '../ui/table';
import { TimePicker } from '../ui/time-picker';
import { actor, differences, predicate } from './audit-text';

const KINDS = [
  ['', 'all'],
  ['changed', 'changes'],
  ['read', 'secret reads and method calls'],
  ['refused', 'denied requests'],
] as const;
const PAGE = 50;
const POLL_MS = 30_000;

export function Audit() {
  const range = useTimeRange('-24h');
  const [since, until] = bounds(range).map((time) => new Date(time).toISOString());
  const [kind, setKind] = useQueryParam('kind');
  const [device, setDevice] = useQueryParam('device');
  const query = { since: range.from, until: range.to, kind, device };
  const command = ['holdfast audit list', `--since ${since ?? ''}`, range.to && `--until ${until ?? ''}`, kind && `--kind ${kind}`, device && `--device ${shellQuote(device)}`];
  return (
    <View title="Audit" tools={<TimePicker range={range} />} apiRequest={{ path: '/api/v1/audit', query }} command={command.filter(Boolean).join(' ')}>
      <p className="bar">
        <Select label="Type" value={kind} options={KINDS} set={setKind} />
        <TextFilter label="Device" value={device} set={setDevice} />
      </p>
      <AuditTable query={query} />
    </View>
  );
}

export function AuditTable({ query }: { query: Query }) {
  const records = usePages<AuditRecord>({ path: '/api/v1/audit', query: { order: 'desc', limit: PAGE, ...query } }, POLL_MS);
  return (
    <>
      <ErrorMessage problem={records.problem} />
      <Table
        label="Audit records"
        isProse
        rows={records.rows}
        id={({ chain, seq }) => `${chain} ${seq}`}
        more={records.more}
        empty={emptyText(records, 'No audit records.')}
        columns={[
          { title: 'Time', cell: ({ at }) => <time dateTime={at}>{dateTime(at)}</time> },
          { title: 'Event', cell: (record) => <AuditEvent record={record} /> },
        ]}
      />
    </>
  );
}

function AuditEvent({ record }: { record: AuditRecord }) {
  const changes = differences(record.before, record.after);
  return (
    <details className="audit-event">
      <summary>
        <b>{actor(record)}</b> {predicate(record)} {record.kind === 'refused' && <Badge tone="warn">denied</Badge>}
        <small>{changes.join(', ').slice(0, 200)}</small>
      </summary>
      <PropertyList properties={[['Actor', record.who], ['Request', record.what], ['Address', record.from || '–'], ['Node', record.node]]} />
      {changes.map((change) => <div key={change}><code>{change}</code></div>)}
    </details>
  );
}
