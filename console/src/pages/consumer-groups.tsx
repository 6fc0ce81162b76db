/** Consumer groups with their lag per topic and partition. */

import { encodeSegment, request } from '../api/client';
import { useQuery } from '../api/hooks';
import type { ConsumerGroup, Page } from '../api/types';
import { count } from '../format';
import { to, useQueryParam } from '../route';
import { usePermissions } from '../session';
import { Action, DialogButton, Field, FormDialog, formValue, Panel, RelativeTime, View } from '../ui/basics';
import { emptyText, Table } from '../ui/table';

const PATH = '/api/v1/groups';

const lagOf = (cursors: ConsumerGroup['cursors']) => (cursors.every(({ behind }) => typeof behind === 'number') ? count(cursors.reduce((sum, { behind }) => sum + (behind ?? 0), 0)) : 'unknown');

/** Unread records that retention has deleted. */
const expiredOf = (cursors: ConsumerGroup['cursors']) => (cursors.every(({ expired }) => typeof expired === 'number') ? count(cursors.reduce((sum, { expired }) => sum + (expired ?? 0), 0)) : 'unknown');

export function ConsumerGroups() {
  const list = useQuery<Page<ConsumerGroup>>({ path: PATH }, 5_000);
  const [name] = useQueryParam('group');
  const groups = list.body?.items ?? [];
  const selected = name ? groups.find((group) => group.name === name) : groups[0];
  return (
    <View title="Consumer groups" apiRequest={{ path: PATH }} command="holdfast group list" problem={list.problem}>
      <Table
        label="Groups"
        rows={groups}
        id={({ name }) => name}
        empty={emptyText(list, 'A group appears here when a consumer of a feed commits its offsets.')}
        columns={[
          { title: 'Group', cell: ({ name }) => <a href={to(['groups'], { group: name })}>{name}</a> },
          { title: 'Topics', cell: ({ cursors }) => [...new Set(cursors.map(({ topic }) => topic))].join(', ') },
          { title: 'Last commit', cell: ({ at }) => <RelativeTime at={at} /> },
          { title: 'Lag (records)', cell: ({ cursors }) => lagOf(cursors), isNumeric: true },
          { title: 'Expired unread', cell: ({ cursors }) => expiredOf(cursors), isNumeric: true },
        ]}
      />
      {selected && <Partitions key={selected.name} group={selected} refresh={list.refresh} />}
    </View>
  );
}

function Partitions({ group: { name, cursors }, refresh }: { group: ConsumerGroup; refresh: () => void }) {
  const path = `${PATH}/${encodeSegment(name)}`;
  const most = Math.max(1, ...cursors.map(({ behind }) => behind ?? 0));
  const actions = usePermissions()('messages:write') && (
    <div className="tools">
      <DialogButton label="Reset offsets">
        {(close) => (
          <FormDialog title={`Reset the offsets of ${name}`} submitLabel="Reset" close={close} action={(data) => request({ method: 'POST', path: `${path}/cursors`, body: { to: formValue(data, 'to') } }).then(refresh)}>
            <Field label="Position" hint="Stop the group's consumers first.">
              <select name="to">
                <option value="oldest">Oldest: read all retained records again</option>
                <option value="end">End: skip the unread records ({lagOf(cursors)})</option>
              </select>
            </Field>
          </FormDialog>
        )}
      </DialogButton>
      <Action confirmText={`The offsets of ${name} will be deleted.`} action={() => request({ method: 'DELETE', path }).then(refresh)}>Delete</Action>
    </div>
  );
  return (
    <Panel title={`Partitions of ${name}`} headerActions={actions}>
      <Table
        label="Partitions"
        rows={cursors}
        id={({ topic, shard }) => `${topic} ${shard}`}
        empty="The group has no offsets."
        columns={[
          { title: 'Topic', cell: ({ topic }) => topic },
          { title: 'Partition', cell: ({ shard }) => shard, isNumeric: true },
          { title: 'Next offset', cell: ({ next }) => count(next), isNumeric: true },
          { title: 'Lag', cell: (cursor) => lagOf([cursor]), isNumeric: true },
          { title: 'Expired unread', cell: (cursor) => expiredOf([cursor]), isNumeric: true },
          { title: 'Relative lag', cell: ({ behind }) => <meter max={most} value={behind ?? 0} aria-hidden="true" /> },
        ]}
      />
    </Panel>
  );
}
