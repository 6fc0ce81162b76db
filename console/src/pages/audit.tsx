/** Who changed what, and who was refused. */

import type { Query } from '../api/ask';
import { word } from '../api/ask';
import { useAsk } from '../api/hooks';
import type { AuditRecord, Page } from '../api/types';
import { moment } from '../format';
import { useWord } from '../route';
import { Choice, Empty, Names, Trouble, View } from '../ui/basics';
import { Table } from '../ui/table';

const SPANS = [
  ['-5m', '5 minutes'],
  ['-1h', 'hour'],
  ['-24h', 'day'],
  ['-7d', 'week'],
  ['-30d', '30 days'],
] as const;
const KINDS = [
  ['', 'all'],
  ['changed', 'changes'],
  ['read', 'secrets seen, devices called'],
  ['refused', 'refusals'],
] as const;
const RECORDS_MAX = 500;

const who = ({ who, name }: AuditRecord) => (name ? `${name} (${who})` : who);

export function Audit() {
  const [since, setSince] = useWord('since', '-24h');
  const [kind, setKind] = useWord('kind');
  const [device, setDevice] = useWord('device');
  const query = { since, kind, device };
  const command = ['holdfast audit list', `--since ${since.slice(1)}`, kind && `--kind ${kind}`, device && `--device ${word(device)}`];
  return (
    <View title="Audit" asked={{ path: '/api/v1/audit', query }} command={command.filter(Boolean).join(' ')}>
      <p className="bar">
        <Choice label="The last" value={since} among={SPANS} set={setSince} />
        <Choice label="Show" value={kind} among={KINDS} set={setKind} />
        <Names label="Device" value={device} set={setDevice} />
      </p>
      <AuditTable query={query} />
    </View>
  );
}

/** The newest first; the API tells the oldest first, so that this is one page of it. */
export function AuditTable({ query }: { query: Query }) {
  const asked = { path: '/api/v1/audit', query: { since: '-30d', limit: RECORDS_MAX, ...query } };
  const { body, problem } = useAsk<Page<AuditRecord>>(asked);
  const rows = (body?.items ?? []).toReversed();
  return (
    <>
      <Trouble problem={problem} />
      {body?.next && <Empty>There are more than {RECORDS_MAX} records, of which these are the oldest: choose a shorter time.</Empty>}
      {body && (
        <Table
          label="Audit records"
          rows={rows}
          id={({ chain, seq }) => `${chain} ${seq}`}
          empty="Nothing is recorded."
          columns={[
            { title: 'When', cell: ({ at }) => moment(at) },
            { title: 'Who', cell: who },
            { title: 'What', cell: ({ kind, what, count }) => `${kind}: ${what}${count > 1 ? ` (${count} times)` : ''}` },
            { title: 'Target', cell: ({ object }) => object },
            { title: 'Change', cell: ({ after }) => after && <code>{JSON.stringify(after)}</code> },
            { title: 'From', cell: ({ from }) => from },
          ]}
        />
      )}
    </>
  );
}
