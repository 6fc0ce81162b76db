/** The tables and columns of the tenant. */

import { useSql } from '../../api/sql-queue';
import { sqlName } from '../../api/sql-text';
import { short } from '../../format';
import { Panel, Placeholder } from '../../ui/basics';
import { emptyText } from '../../ui/table';

const COLUMNS = `SELECT table_name, column_name, data_type FROM information_schema.columns
WHERE table_schema = 'public' ORDER BY table_name, ordinal_position`;

export function SchemaBrowser({ insert }: { insert: (name: string) => void }) {
  const schema = useSql(COLUMNS);
  const all = schema.body?.rows.map(([table, name, type]) => ({ table: short(table), name: short(name), type: short(type) })) ?? [];
  return (
    <Panel title="Schema">
      {!schema.body && <Placeholder>{schema.problem?.message ?? emptyText(schema, '')}</Placeholder>}
      <div className="schema">
        {[...Map.groupBy(all, ({ table }) => table)].map(([table, columns]) => (
          <details key={table} open={table === 'telemetry'}>
            <summary>{table}</summary>
            {columns.map(({ name, type }) => (
              <button key={name} type="button" className="quiet" title="Insert at the cursor" onClick={() => insert(/^[a-z_]\w*$/.test(name) ? name : sqlName(name))}>
                {name} <small>{type.split(' ')[0]}</small>
              </button>
            ))}
          </details>
        ))}
      </div>
    </Panel>
  );
}
