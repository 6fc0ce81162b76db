/** A virtualized HTML table: long lists render only the visible rows. */

import { ArrowDown, ArrowUp, ChevronsUpDown } from 'lucide-react';
import type { ReactNode, UIEvent } from 'react';
import { useState } from 'react';

import { LOADING, Placeholder, UNKNOWN } from './basics';

const SORT_ICONS = { ascending: <ArrowUp />, descending: <ArrowDown />, none: <ChevronsUpDown /> };

export interface Column<T> {
  title: string;
  cell: (row: T) => ReactNode;
  /** Right-align the column. */
  isNumeric?: boolean;
  /** Makes the header a button. The caller sorts the rows. */
  sort?: { direction: keyof typeof SORT_ICONS; toggle: () => void };
}

interface Props<T> {
  /** The accessible name of the table. */
  label: string;
  columns: Column<T>[];
  rows: T[];
  id: (row: T) => string;
  /** Shown when there are no rows. */
  empty: ReactNode;
  /** Loads the next page. Called when the user scrolls near the end. */
  more?: (() => void) | undefined;
  /** For short tables of wrapping text: rows have variable height. */
  isProse?: boolean;
}

/** The text for a list without rows: `none` only if the last request succeeded. */
export const emptyText = ({ problem, isLoading }: { problem?: unknown; isLoading: boolean }, none: string) =>
  problem ? UNKNOWN : isLoading ? LOADING : none;

/** Must match the row height in `styles/base.css`. */
const ROW_PX = 38;
/** Extra rows rendered above and below the viewport. */
const OVERSCAN_ROWS = 12;
/** Tables up to this size are rendered completely, so that the browser's search finds every row. */
const ALL_MAX = 200;

export function Table<T>({ label, columns, rows, id, empty, more, isProse = false }: Props<T>) {
  const [viewport, setViewport] = useState({ top: 0, height: 900 });
  const scroll = (event: UIEvent<HTMLDivElement>) => {
    const { scrollTop, clientHeight, scrollHeight } = event.currentTarget;
    const top = Math.floor(scrollTop / ROW_PX) * ROW_PX;
    if (top !== viewport.top || clientHeight !== viewport.height) setViewport({ top, height: clientHeight });
    if (scrollHeight - scrollTop < 2 * clientHeight) more?.();
  };
  // An empty page with a cursor does not mean that there are no rows.
  if (rows.length === 0 && !more) return <Placeholder>{empty}</Placeholder>;
  const isAll = isProse || rows.length <= ALL_MAX;
  const first = isAll ? 0 : Math.max(0, viewport.top / ROW_PX - OVERSCAN_ROWS);
  const last = isAll ? rows.length : Math.min(rows.length, (viewport.top + viewport.height) / ROW_PX + OVERSCAN_ROWS);
  return (
    <div className={isProse ? 'table prose' : 'table'} onScroll={scroll} tabIndex={0} role="region" aria-label={label}>
      <table aria-rowcount={rows.length + 1}>
        <thead>
          <tr>
            {columns.map(({ title, isNumeric, sort }, column) => (
              <th key={column} scope="col" aria-sort={sort?.direction} className={isNumeric ? 'figure' : undefined}>
                {sort ? (
                  <button type="button" className="quiet" onClick={sort.toggle}>
                    {title} {SORT_ICONS[sort.direction]}
                  </button>
                ) : (
                  title
                )}
              </th>
            ))}
          </tr>
        </thead>
        <tbody>
          <Gap rows={first} />
          {rows.slice(first, last).map((row, at) => (
            <tr key={id(row)} aria-rowindex={first + at + 2}>
              {columns.map(({ cell, isNumeric }, column) => (
                <td key={column} className={isNumeric ? 'figure' : undefined}>
                  {cell(row)}
                </td>
              ))}
            </tr>
          ))}
          <Gap rows={rows.length - last} />
        </tbody>
      </table>
      {more && (
        <button type="button" className="quiet" onClick={more}>
          More
        </button>
      )}
    </div>
  );
}

const Gap = ({ rows }: { rows: number }) =>
  rows > 0 ? (
    <tr aria-hidden="true" className="gap">
      <td style={{ height: rows * ROW_PX }} />
    </tr>
  ) : null;
