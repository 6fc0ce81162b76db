/** The device list: filter, grouped counts and selection for a job. */

import { useMemo, useState } from 'react';

import type { ApiRequest } from '../../api/client';
import { shellQuote } from '../../api/client';
import { useDraft, useQuery } from '../../api/hooks';
import { usePages } from '../../api/pages';
import type { DeviceCount, JsonObject } from '../../api/types';
import { count, plural, short } from '../../format';
import { joinList, to, useQueryParam } from '../../route';
import { usePermissions } from '../../session';
import { Badge, Empty, ErrorMessage, RelativeTime, TextFilter, View } from '../../ui/basics';
import type { Column } from '../../ui/table';
import { emptyText, Table } from '../../ui/table';
import { DeviceFilter, literal, pick, searchCondition } from '../../ui/device-filter';
import { AddDevice } from './add';
import { ExportDevices } from './export';
import { ImportDevices } from './import';

type Row = JsonObject & { id: string };

const DEFAULT_COLUMNS = ['connected', 'status', 'model'];
const PAGE = 500;
/** Sorting reads every matching device. */
const SORT_TIMEOUT_MS = 60_000;
/** Maximum number of device ids in the URL of a new job. */
const SELECTED_MAX = 200;

const NO_DEVICES = 'No devices are registered. Add or import some, or simulate a fleet with `holdfast sim init`.';

const both = (where: string, more: string) => (where ? `(${where}) AND ${more}` : more);

export function Devices() {
  const [search, setWhere] = useQueryParam('where');
  const where = searchCondition(search);
  const [sort, setSort] = useQueryParam('sort', 'id');
  const [changes, setChanges] = useState(0);
  const [shown, setShown] = useQueryParam('show');
  const [by, setBy] = useQueryParam('by');
  const draft = useDraft(search);
  // Changing the filter clears the selection, which must not contain hidden devices.
  const [selection, setSelection] = useState({ where, ids: new Set<string>() });
  if (selection.where !== where) setSelection({ where, ids: new Set() });
  const selected = selection.ids;
  const can = usePermissions();
  const more = shown.split(',').map((path) => path.trim());
  const extra = more.filter((path) => path && !DEFAULT_COLUMNS.includes(path) && path !== 'id');
  const apiRequest: ApiRequest = {
    path: '/api/v1/devices',
    query: { where, select: [...DEFAULT_COLUMNS, ...extra].join(','), last_seen: true, limit: PAGE, ...(sort !== 'id' && { sort, timeout_ms: SORT_TIMEOUT_MS }) },
  };
  const devices = usePages<Row>(apiRequest);
  const command = ['holdfast device list', where && `--where ${shellQuote(where)}`, sort !== 'id' && `--sort ${shellQuote(sort)} --limit ${PAGE}`, (extra.length > 0 || sort !== 'id') && `--select ${shellQuote(['id', ...DEFAULT_COLUMNS, ...extra].join(','))}`];

  const toggle = (id: string) => {
    const next = new Set(selected);
    if (!next.delete(id)) next.add(id);
    setSelection({ where, ids: next });
  };
  const sortBy = (field: string): Column<Row>['sort'] => ({
    direction: sort === field ? 'ascending' : sort === `-${field}` ? 'descending' : 'none',
    toggle: () => setSort(sort === field ? `-${field}` : field),
  });
  const onImport = () => {
    devices.refresh();
    setChanges(changes + 1);
  };
  const tools = (
    <>
      <ExportDevices where={where} fields={[...DEFAULT_COLUMNS, ...extra]} />
      {can('devices:write') && <ImportDevices done={onImport} />}
      {can('devices:write') && <AddDevice />}
    </>
  );
  const columns: Column<Row>[] = [
    {
      title: 'Device',
      sort: sortBy('id'),
      cell: ({ id }) => (
        <>
          {can('twins:write') && (
            <input type="checkbox" aria-label={`Select ${id}`} checked={selected.has(id)} onChange={() => toggle(id)} />
          )}{' '}
          <a href={to(['devices', id])}>{id}</a>
        </>
      ),
    },
    {
      title: 'Connection',
      sort: sortBy('connected'),
      cell: ({ connected }) => <Badge tone={connected ? 'good' : 'plain'}>{connected ? 'connected' : 'offline'}</Badge>,
    },
    { title: 'Last seen', sort: sortBy('last_seen'), cell: ({ last_seen }) => (typeof last_seen === 'string' ? <RelativeTime at={last_seen} /> : <span className="dim">no messages</span>) },
    { title: 'Status', sort: sortBy('status'), cell: ({ status }) => (status === 'disabled' ? <Badge tone="warn">disabled</Badge> : 'enabled') },
    { title: 'Model', sort: sortBy('model'), cell: ({ model }) => short(model) },
    ...extra.map((path) => ({ title: path, sort: sortBy(path), cell: (row: Row) => short(pick(row, path)) })),
  ];
  return (
    <View title="Devices" tools={tools} apiRequest={apiRequest} command={command.filter(Boolean).join(' ')}>
      <DeviceFilter key={search} value={search} set={setWhere} draft={draft} />
      <div className="bar">
        <TextFilter label="Columns" hint="tags.site, reported.fw" value={shown} set={setShown} />
        <TextFilter label="Count by" hint="tags.site" value={by} set={setBy} />
      </div>
      <Counts key={changes} where={where} by={by} set={setWhere} selected={selected} isApplied={draft[0].trim() === search.trim()} isDue={!devices.isLoading} />
      <ErrorMessage problem={devices.problem} />
      <Table label="Devices" columns={columns} rows={devices.rows} id={({ id }) => id} more={devices.more} empty={emptyText(devices, where ? 'No devices match the filter.' : NO_DEVICES)} />
      {sort !== 'id' && devices.rows.length === PAGE && <Empty>These are the first {PAGE} of all matching devices in this order.</Empty>}
    </View>
  );
}

interface CountsProps {
  where: string;
  by: string;
  set: (where: string) => void;
  selected: ReadonlySet<string>;
  /** False while the filter field holds other text than `where`. */
  isApplied: boolean;
  /** The count scans every device, so it starts only after the first rows have loaded. */
  isDue: boolean;
}

function Counts({ where, by, set, selected, isApplied, isDue }: CountsProps) {
  const [hasStarted, setStarted] = useState(false);
  if (isDue && !hasStarted) setStarted(true);
  const can = usePermissions();
  const body = { ...(where && { where }), ...(by ? { by: [by] } : { count: true }) };
  const counted = useQuery<DeviceCount>(hasStarted ? { method: 'POST', path: '/api/v1/query', body } : null);
  const groups = useMemo(
    () => [...(counted.body?.groups ?? [])].sort((a, b) => b.count - a.count),
    [counted.body],
  );
  const most = groups[0]?.count ?? 1;
  if (counted.problem) return by ? <ErrorMessage problem={counted.problem} /> : null;
  if (!counted.body) return <p className="bar count dim">Counting …</p>;
  const all = counted.body.count;
  const some = selected.size > 0 ? { devices: joinList(selected) } : { where: where || 'TRUE' };
  return (
    <>
      <p className="bar count">
        <strong>{plural(all, 'device')}</strong>
        {selected.size > SELECTED_MAX && <>To run a job on more than {SELECTED_MAX} devices, use a filter instead of a selection.</>}
        {can('twins:write') && isApplied && all > 0 && selected.size <= SELECTED_MAX && (
          <a className="button" href={to(['jobs', 'new'], some)}>
            {selected.size > 0 ? `New job for ${count(selected.size)} selected` : 'New job for all matching'}
          </a>
        )}
      </p>
      {groups.length > 0 && (
        <ul className="counts" aria-label={`Devices by ${by}`}>
          {groups.map((group) => {
            const value = group[by] ?? null;
            const condition = value === null ? `${by} IS NULL` : `${by} = ${literal(value)}`;
            return (
              <li key={literal(value)}>
                <button type="button" className="quiet" onClick={() => set(both(where, condition))}>
                  {value === null ? '(not set)' : short(value)}
                </button>
                <meter min={0} max={most} value={group.count} aria-hidden="true" />
                <span>{count(group.count)}</span>
              </li>
            );
          })}
        </ul>
      )}
      {Boolean(counted.body.others) && <Empty>{count(counted.body.others ?? 0)} more with other values.</Empty>}
    </>
  );
}
