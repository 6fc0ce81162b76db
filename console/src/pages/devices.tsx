/** All devices: found by an expression, counted by what they have, chosen for a job. */

import { useMemo, useState } from 'react';

import type { Asked } from '../api/ask';
import { word } from '../api/ask';
import { useAsk, useDraft } from '../api/hooks';
import { usePages } from '../api/pages';
import type { JsonObject } from '../api/types';
import { count, plural, short } from '../format';
import { joinList, to, useWord } from '../route';
import { useMay } from '../session';
import { Badge, Code, Empty, Names, Trouble, View } from '../ui/basics';
import type { Column } from '../ui/table';
import { Table } from '../ui/table';
import { literal, pick, Where } from '../ui/where';

type Row = JsonObject & { id: string };

const ALWAYS = ['connected', 'status', 'model'];
const PAGE = 500;
/** Devices that the address of a new job can name. */
const NAMED_MAX = 200;

const NOBODY = 'No device is registered yet. `holdfast sim init` writes a fleet to try.';

const both = (where: string, more: string) => (where ? `(${where}) AND ${more}` : more);

export function Devices() {
  const [where, setWhere] = useWord('where');
  const [shown, setShown] = useWord('show');
  const [by, setBy] = useWord('by');
  const draft = useDraft(where);
  // A selection ends with its filter: it must not hold devices that the list no longer shows.
  const [selection, setSelection] = useState({ where, ids: new Set<string>() });
  if (selection.where !== where) setSelection({ where, ids: new Set() });
  const chosen = selection.ids;
  const may = useMay();
  const more = shown.split(',').map((path) => path.trim());
  const extra = more.filter((path) => path && !ALWAYS.includes(path) && path !== 'id');
  const asked: Asked = {
    path: '/api/v1/devices',
    query: { where, select: [...ALWAYS, ...extra].join(','), limit: PAGE },
  };
  const devices = usePages<Row>(asked);
  const command = ['holdfast device list', where && `--where ${word(where)}`, extra.length > 0 && `--select ${word(['id', ...ALWAYS, ...extra].join(','))}`];

  const choose = (id: string) => {
    const next = new Set(chosen);
    if (!next.delete(id)) next.add(id);
    setSelection({ where, ids: next });
  };
  const columns: Column<Row>[] = [
    {
      title: 'Device',
      cell: ({ id }) => (
        <>
          {may('twins:write') && (
            <input type="checkbox" aria-label={`Choose ${id}`} checked={chosen.has(id)} onChange={() => choose(id)} />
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
    <View title="Devices" asked={asked} command={command.filter(Boolean).join(' ')}>
      <Where key={where} value={where} set={setWhere} draft={draft} />
      <div className="bar">
        <Names label="Show" hint="tags.site, reported.fw" value={shown} set={setShown} />
        <Names label="Count by" hint="tags.site" value={by} set={setBy} />
      </div>
      <Counts where={where} by={by} set={setWhere} chosen={chosen} isApplied={draft[0].trim() === where.trim()} isDue={!devices.isLoading} />
      <Trouble problem={devices.problem} />
      {(devices.rows.length > 0 || !(devices.isLoading || devices.problem)) && (
        <Table
          label="Devices"
          columns={columns}
          rows={devices.rows}
          id={({ id }) => id}
          more={devices.more}
          empty={<Code text={where ? 'No device matches.' : NOBODY} />}
        />
      )}
    </View>
  );
}

interface Counted {
  count: number;
  others?: number;
  groups?: (JsonObject & { count: number })[];
}

interface CountsProps {
  where: string;
  by: string;
  set: (where: string) => void;
  chosen: ReadonlySet<string>;
  /** False while the filter field holds other text than `where`. */
  isApplied: boolean;
  /** A count reads every device, and the first rows would wait behind it. */
  isDue: boolean;
}

function Counts({ where, by, set, chosen, isApplied, isDue }: CountsProps) {
  const [hasBegun, setBegun] = useState(false);
  if (isDue && !hasBegun) setBegun(true);
  const may = useMay();
  const body = { ...(where && { where }), ...(by ? { by: [by] } : { count: true }) };
  const counted = useAsk<Counted>(hasBegun ? { method: 'POST', path: '/api/v1/query', body } : null);
  const groups = useMemo(
    () => [...(counted.body?.groups ?? [])].sort((a, b) => b.count - a.count),
    [counted.body],
  );
  const most = groups[0]?.count ?? 1;
  if (counted.problem) return by ? <Trouble problem={counted.problem} /> : null;
  if (!counted.body) return <p className="bar count dim">Counting …</p>;
  const all = counted.body.count;
  const some = chosen.size > 0 ? { devices: joinList(chosen) } : { where: where || 'TRUE' };
  return (
    <>
      <p className="bar count">
        <strong>{plural(all, 'device')}</strong>
        {chosen.size > NAMED_MAX && <>More than {NAMED_MAX} are chosen: for a job, find them by an expression.</>}
        {may('twins:write') && isApplied && all > 0 && chosen.size <= NAMED_MAX && (
          <a className="button" href={to(['jobs', 'new'], some)}>
            {chosen.size > 0 ? `Job for the ${count(chosen.size)} chosen` : 'Job for all of them'}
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
                  {value === null ? 'without' : short(value)}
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
