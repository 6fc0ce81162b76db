/** The device list: filter, grouped counts and selection for a job. */

import { useMemo, useState } from 'react';

import type { ApiRequest } from '../api/client';
import { shellQuote } from '../api/client';
import { useDraft, useQuery } from '../api/hooks';
import { usePages } from '../api/pages';
import type { DeviceCount, JsonObject } from '../api/types';
import { count, plural, short } from '../format';
import { joinList, to, useQueryParam } from '../route';
import { usePermissions } from '../session';
import { Badge, Code, Empty, ErrorMessage, TextFilter, View } from '../ui/basics';
import type { Column } from '../ui/table';
import { Table } from '../ui/table';
import { DeviceFilter, literal, pick } from '../ui/device-filter';

type Row = JsonObject & { id: string };

const DEFAULT_COLUMNS = ['connected', 'status', 'model'];
const PAGE = 500;
/** Maximum number of device ids in the URL of a new job. */
const SELECTED_MAX = 200;

const NO_DEVICES = 'No devices are registered. `holdfast sim init` creates a scenario for a simulated fleet.';

const both = (where: string, more: string) => (where ? `(${where}) AND ${more}` : more);

export function Devices() {
  const [where, setWhere] = useQueryParam('where');
  const [shown, setShown] = useQueryParam('show');
  const [by, setBy] = useQueryParam('by');
  const draft = useDraft(where);
  // Changing the filter clears the selection, which must not contain hidden devices.
  const [selection, setSelection] = useState({ where, ids: new Set<string>() });
  if (selection.where !== where) setSelection({ where, ids: new Set() });
  const selected = selection.ids;
  const can = usePermissions();
  const more = shown.split(',').map((path) => path.trim());
  const extra = more.filter((path) => path && !DEFAULT_COLUMNS.includes(path) && path !== 'id');
  const apiRequest: ApiRequest = {
    path: '/api/v1/devices',
    query: { where, select: [...DEFAULT_COLUMNS, ...extra].join(','), limit: PAGE },
  };
  const devices = usePages<Row>(apiRequest);
  const command = ['holdfast device list', where && `--where ${shellQuote(where)}`, extra.length > 0 && `--select ${shellQuote(['id', ...DEFAULT_COLUMNS, ...extra].join(','))}`];

  const toggle = (id: string) => {
    const next = new Set(selected);
    if (!next.delete(id)) next.add(id);
    setSelection({ where, ids: next });
  };
  const columns: Column<Row>[] = [
    {
      title: 'Device',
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
      cell: ({ connected }) => <Badge tone={connected ? 'good' : 'plain'}>{connected ? 'connected' : 'offline'}</Badge>,
    },
    { title: 'Status', cell: ({ status }) => (status === 'disabled' ? <Badge tone="warn">disabled</Badge> : 'enabled') },
    { title: 'Model', cell: ({ model }) => short(model) },
    ...extra.map((path) => ({ title: path, cell: (row: Row) => short(pick(row, path)) })),
  ];
  return (
    <View title="Devices" apiRequest={apiRequest} command={command.filter(Boolean).join(' ')}>
      <DeviceFilter key={where} value={where} set={setWhere} draft={draft} />
      <div className="bar">
        <TextFilter label="Columns" hint="tags.site, reported.fw" value={shown} set={setShown} />
        <TextFilter label="Count by" hint="tags.site" value={by} set={setBy} />
      </div>
      <Counts where={where} by={by} set={setWhere} selected={selected} isApplied={draft[0].trim() === where.trim()} isDue={!devices.isLoading} />
      <ErrorMessage problem={devices.problem} />
      {(devices.rows.length > 0 || !(devices.isLoading || devices.problem)) && (
        <Table
          label="Devices"
          columns={columns}
          rows={devices.rows}
          id={({ id }) => id}
          more={devices.more}
          empty={<Code text={where ? 'No devices match the filter.' : NO_DEVICES} />}
        />
      )}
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
