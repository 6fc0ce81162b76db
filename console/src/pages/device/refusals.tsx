/** What the cluster has recently refused from a device: its messages, and its connection attempts. */

import { encodeSegment } from '../../api/client';
import { useQuery } from '../../api/hooks';
import { usePages } from '../../api/pages';
import type { AuditRecord, RejectedMessages } from '../../api/types';
import { count, plural, short } from '../../format';
import { to } from '../../route';
import { usePermissions } from '../../session';
import { Empty, ErrorMessage, Panel, RelativeTime } from '../../ui/basics';
import { pick } from '../../ui/device-filter';
import { emptyText } from '../../ui/table';

const SHOWN = 3;
const POLL_MS = 10_000;
/** The search reads the audit records of all devices. */
const AUDIT_POLL_MS = 30_000;

const CAUSES = new Map([
  ['not-proven', 'wrong credentials, or the device is disabled'],
  ['not-from-this-machine', 'only local clients may connect without credentials'],
  ['token-of-another', 'the token is for another device or host'],
  ['token-ended', 'the token has expired'],
  ['key-in-the-clear', 'no TLS, and the address is not in listen.plaintext_networks'],
  ['too-many-failures', 'too many failed logins from this address'],
]);

function cause({ after }: AuditRecord): string {
  const code = short(pick(after ?? null, 'why'));
  return CAUSES.get(code) ?? code.replaceAll('-', ' ');
}

export function Refusals({ id }: { id: string }) {
  const canReadAudit = usePermissions()('audit:read');
  return (
    <Panel title="Recent refusals">
      <Messages id={id} />
      {canReadAudit ? <Connections id={id} /> : <Empty>Refused connections are hidden: they require the audit:read permission.</Empty>}
    </Panel>
  );
}

function Messages({ id }: { id: string }) {
  const rejected = useQuery<RejectedMessages>({ path: `/api/v1/devices/${encodeSegment(id)}/rejected` }, POLL_MS);
  const { items = [], total = 0 } = rejected.body ?? {};
  return (
    <>
      <ErrorMessage problem={rejected.problem} />
      {items.length === 0 && <Empty>{rejected.problem ? 'The rejected messages are unknown.' : emptyText(rejected, 'No rejected messages.')}</Empty>}
      <ul className="rows" aria-label="Rejected messages">
        {items.slice(-SHOWN).toReversed().map(({ number, at, topic, detail }) => (
          <li key={number}>
            <span>Message rejected: {detail} <small><code>{topic}</code></small></span> <RelativeTime at={at} />
          </li>
        ))}
      </ul>
      {items.length > 0 && <p><a href={to(['devices', id], { show: 'rejected' })}>{plural(total, 'rejected message')}</a></p>}
    </>
  );
}

function Connections({ id }: { id: string }) {
  const refused = usePages<AuditRecord>({ path: '/api/v1/audit', query: { device: id, kind: 'refused', what: 'CONNECT', since: '-24h', order: 'desc', limit: SHOWN } }, AUDIT_POLL_MS);
  const none = `No refused connections in the ${refused.more ? 'latest audit records' : 'last 24 hours'}.`;
  return (
    <>
      <ErrorMessage problem={refused.problem} />
      {refused.rows.length === 0 && <Empty>{refused.problem ? 'The refused connections are unknown.' : emptyText(refused, none)}</Empty>}
      <ul className="rows" aria-label="Refused connections">
        {refused.rows.map((record) => (
          <li key={record.hash}>
            <span>
              Connection refused: {cause(record)} <small>from {record.from}{record.count > 1 && `, ${count(record.count)} times`}</small>
            </span>{' '}
            <RelativeTime at={record.at} />
          </li>
        ))}
      </ul>
    </>
  );
}
