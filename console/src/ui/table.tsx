/** Rows of anything: a real table, of which only what is in sight is drawn. */

import type { ReactNode, UIEvent } from 'react';
import { useState } from 'react';

import { Empty } from './basics';

export interface Column<T> {
  title: string;
  cell: (row: T) => ReactNode;
  /** Figures stand below each other. */
  isFigure?: boolean;
}

interface Props<T> {
  /** Says what the rows are, for who does not see them. */
  label: string;
  columns: Column<T>[];
  rows: T[];
  id: (row: T) => string;
  /** What is said when there are none. */
  empty: ReactNode;
  /** There are more: asked for when the end comes in sight. */
  more?: (() => void) | undefined;
  /** A few rows of sentences: each is as high as it needs. */
  isProse?: boolean;
}

/** The text for a list without rows: `none` only if the last request succeeded. */
export const emptyText = ({ problem, isLoading }: { problem?: unknown; isLoading: boolean }, none: string) =>
  problem ? 'Unknown: the request failed.' : isLoading ? 'Loading …' : none;

/** As the style sheet has it. */
const ROW_PX = 38;
/** Rows drawn beyond both ends of what is in sight. */
const SPARE = 12;
/** Up to here everything is drawn: the page's own search finds it. */
const ALL_MAX = 200;

export function Table<T>({ label, columns, rows, id, empty, more, isProse = false }: Props<T>) {
  const [sight, setSight] = useState({ top: 0, height: 900 });
  const scroll = (event: UIEvent<HTMLDivElement>) => {
    const { scrollTop, clientHeight, scrollHeight } = event.currentTarget;
    const top = Math.floor(scrollTop / ROW_PX) * ROW_PX;
    if (top !== sight.top || clientHeight !== sight.height) setSight({ top, height: clientHeight });
    if (scrollHeight - scrollTop < 2 * clientHeight) more?.();
  };
  // An empty page with a cursor does not mean that there are no rows.
  if (rows.length === 0 && !more) return <Empty>{empty}</Empty>;
  const isAll = isProse || rows.length <= ALL_MAX;
  const first = isAll ? 0 : Math.max(0, sight.top / ROW_PX - SPARE);
  const last = isAll ? rows.length : Math.min(rows.length, (sight.top + sight.height) / ROW_PX + SPARE);
  return (
    <div className={isProse ? 'table prose' : 'table'} onScroll={scroll} tabIndex={0} role="region" aria-label={label}>
      <table aria-rowcount={rows.length + 1}>
        <thead>
          <tr>
            {columns.map(({ title, isFigure }) => (
              <th key={title} scope="col" className={isFigure ? 'figure' : undefined}>
                {title}
              </th>
            ))}
          </tr>
        </thead>
        <tbody>
          <Gap rows={first} />
          {rows.slice(first, last).map((row, at) => (
            <tr key={id(row)} aria-rowindex={first + at + 2}>
              {columns.map(({ title, cell, isFigure }) => (
                <td key={title} className={isFigure ? 'figure' : undefined}>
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
