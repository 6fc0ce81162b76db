/** An editor for read-only SQL queries, and their results. */

import { useEffect, useRef, useState } from 'react';

import { shellQuote } from '../api/client';
import { useAction, useDraft } from '../api/hooks';
import type { SqlPreview } from '../api/sql';
import { runQuery, sqlRequest } from '../api/sql';
import type { Json } from '../api/types';
import { count, plural, short } from '../format';
import { useQueryParam } from '../route';
import { Code, ErrorMessage, Field, View } from '../ui/basics';
import { Table } from '../ui/table';

const EXAMPLE = `SELECT device, count(*) AS messages, max(time) AS latest
FROM telemetry
WHERE time > now() - interval '1 hour'
GROUP BY device
ORDER BY messages DESC
LIMIT 100`;
const COLUMNS = `SELECT table_name, column_name, data_type FROM information_schema.columns
WHERE table_schema = 'public' ORDER BY table_name, ordinal_position`;
const NUMERIC_TYPES = /^(int\d|float\d|numeric)$/;

export function Sql() {
  // A query in the URL is shown, but runs only on request.
  const [linked, setLinked] = useQueryParam('query', EXAMPLE);
  const [text, setText] = useDraft(linked);
  const [result, setResult] = useState<SqlPreview>();
  const running = useRef<AbortController>(null);
  useEffect(() => () => running.current?.abort(), []);
  const { isBusy, problem, run } = useAction(async (query: string) => {
    running.current = new AbortController();
    setResult(undefined);
    setResult(await runQuery(query, running.current.signal));
  });
  const submit = () => {
    if (isBusy) return;
    setLinked(text);
    void run(text);
  };
  return (
    <View title="SQL" apiRequest={sqlRequest(text)} command={`holdfast sql ${shellQuote(text)}`}>
      <Field label="Query" hint="One read-only statement. Ctrl+Enter runs it.">
        <textarea
          rows={8}
          spellCheck={false}
          value={text}
          onChange={(event) => setText(event.target.value)}
          onKeyDown={(event) => event.key === 'Enter' && (event.ctrlKey || event.metaKey) && submit()}
        />
      </Field>
      <p className="bar">
        <button type="button" className="main" disabled={isBusy} onClick={submit}>
          Run
        </button>
        <button type="button" disabled={isBusy} onClick={() => void run(COLUMNS)}>
          Show tables and columns
        </button>
        {isBusy && (
          <button type="button" onClick={() => running.current?.abort(new Error('The query was cancelled.'))}>
            Cancel
          </button>
        )}
        <span role="status">{isBusy ? 'Running …' : result && !result.isTruncated && plural(result.rows.length, 'row')}</span>
      </p>
      <ErrorMessage problem={problem} />
      {result && <Result result={result} />}
    </View>
  );
}

function Result({ result: { columns, rows, notices, isTruncated } }: { result: SqlPreview }) {
  return (
    <>
      {notices.map((notice) => (
        <p key={notice} className="dim">
          Notice: <Code text={notice} />
        </p>
      ))}
      {isTruncated && (
        <p className="error" role="alert">
          Only the first {count(rows.length)} rows are shown. Export the whole result with <code>holdfast sql --output csv</code>.
        </p>
      )}
      <Table<{ values: Json[]; index: number }>
        label="Result"
        rows={rows.map((values, index) => ({ values, index }))}
        id={({ index }) => String(index)}
        empty="The query returned no rows."
        columns={columns.map(({ name, type }, at) => ({
          title: name,
          isNumeric: NUMERIC_TYPES.test(type),
          cell: ({ values }) => (values[at] === null ? <i className="dim">NULL</i> : short(values[at])),
        }))}
      />
    </>
  );
}
