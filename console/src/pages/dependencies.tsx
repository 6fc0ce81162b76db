/** The results with which each node has probed the KMS, the identity provider and the object stores. */

import { request } from '../api/client';
import { useQuery } from '../api/hooks';
import type { DependencyList } from '../api/types';
import { Action, Badge, ErrorMessage, Panel, RelativeTime } from '../ui/basics';
import { emptyText, Table } from '../ui/table';

const PATH = '/api/v1/cluster/dependencies';
const TITLES = { kms: 'KMS', oidc: 'Identity provider', backup: 'Backup store', archive: 'Archive store', uploads: 'Store for uploads', listeners: 'Device listeners' };
const TONES = { ok: 'good', warning: 'warn', unknown: 'warn', failed: 'bad' } as const;

export function Dependencies() {
  const list = useQuery<DependencyList>({ path: PATH }, 5_000);
  const probe = () => request({ path: `${PATH}?probe=true` }).then(list.refresh);
  return (
    <Panel title="Dependencies" headerActions={<Action action={probe}>Probe now</Action>}>
      <ErrorMessage problem={list.problem} />
      {list.body?.unavailable.map((node) => <p key={node} role="status">Node {node} has reported no probes.</p>)}
      <Table
        label="Probes of dependencies"
        rows={list.body?.items ?? []}
        id={({ node, dependency }) => `${node} ${dependency}`}
        empty={emptyText(list, 'No node reports a KMS, an identity provider or an object store.')}
        columns={[
          { title: 'Node', cell: ({ node }) => node },
          { title: 'Dependency', cell: ({ dependency }) => TITLES[dependency] },
          { title: 'State', cell: ({ state }) => <Badge tone={TONES[state]}>{state}</Badge> },
          { title: 'Detail', cell: ({ detail }) => detail },
          { title: 'Probed', cell: ({ checked_at }) => (checked_at ? <RelativeTime at={checked_at} /> : '–') },
        ]}
      />
    </Panel>
  );
}
