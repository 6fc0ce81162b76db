/** An editor for read-only SQL queries, with the schema and the results. */

import { Download, Play } from 'lucide-react';
import { useEffect, useEffectEvent, useRef, useState } from 'react';

import { shellQuote } from '../../api/client';
import { useAction, useDraft, useRefreshEvent } from '../../api/hooks';
import type { SqlPreview } from '../../api/sql';
import { runQuery, sqlRequest } from '../../api/sql';
import { expandMacros, requireExpanded } from '../../api/sql-text';
import type { DashboardPanel } from '../../api/types';
import { downloadResponse } from '../../download';
import { count, plural } from '../../format';
import { useQueryParam } from '../../route';
import { usePermissions } from '../../session';
import type { TimeRange } from '../../time-range';
import { useTimeRange } from '../../time-range';
import { Action, DialogButton, ErrorMessage, LOADING, Placeholder, View } from '../../ui/basics';
import { TimePicker } from '../../ui/time-picker';
import { AddToDashboard } from '../dashboards/store';
import { SqlEditor } from './editor';
import { QueryResultView } from './result';
import { SchemaBrowser } from './schema';

const EXAMPLE = `SELECT device, count(*) AS messages, max(time) AS latest
FROM telemetry
WHERE $__timeFilter(time)
GROUP BY device
ORDER BY messages DESC
LIMIT 100`;
const DISPLAYS = [
  ['table', 'Table'],
  ['time_series', 'Chart'],
  ['map', 'Map'],
] as const;

interface Execution {
  query: string;
  expanded: string;
  /** Set if the query has macros. */
  range?: TimeRange;
  result: SqlPreview;
  elapsedMs: number;
}

async function execute(query: string, range: TimeRange, signal: AbortSignal): Promise<Execution> {
  const [expanded, start] = [expandMacros(query, range), performance.now()];
  return { query, expanded, range: expanded === query ? undefined : range, result: await runQuery(requireExpanded(expanded), signal), elapsedMs: performance.now() - start };
}

export function Sql() {
  // A query in the URL is shown, but runs only on request.
  const [linked, setLinked] = useQueryParam('query', EXAMPLE);
  const [text, setText] = useDraft(linked);
  const range = useTimeRange('-24h');
  const [execution, setExecution] = useState<Execution>();
  const editor = useRef<HTMLTextAreaElement>(null);
  const running = useRef<AbortController>(null);
  useEffect(() => () => running.current?.abort(), []);
  const { isBusy, problem, run } = useAction(async (query: string) => {
    running.current = new AbortController();
    setExecution(undefined);
    setExecution(await execute(query, range, running.current.signal));
  });
  const rerun = () => void (execution && run(execution.query));
  const isOutdated = execution?.range !== undefined && JSON.stringify(execution.range) !== JSON.stringify(range);
  const onOutdated = useEffectEvent(rerun);
  useEffect(() => {
    if (isOutdated) onOutdated();
  }, [isOutdated]);
  useRefreshEvent(true, rerun);
  const submit = () => {
    if (isBusy) return;
    setLinked(text);
    void run(text);
  };
  const insert = (name: string) => {
    const { current } = editor;
    if (!current) return;
    current.setRangeText(name, current.selectionStart, current.selectionEnd, 'end');
    current.focus();
    setText(current.value);
  };
  const expanded = expandMacros(text, range);
  return (
    <View title="SQL" tools={<TimePicker range={range} />} apiRequest={sqlRequest(expanded)} command={`holdfast sql ${shellQuote(expanded)}`}>
      <div className="workbench">
        {/* The URL keeps a draft for the Back button. */}
        <div onBlur={() => setLinked(text)}>
          <SqlEditor ref={editor} text={text} setText={setText} run={submit} />
          <p className="bar">
            <button type="button" className="main" disabled={isBusy} onClick={submit}>
              <Play /> Run
            </button>
            {isBusy && <button type="button" onClick={() => running.current?.abort(new Error('The query was cancelled.'))}>Cancel</button>}
            <span role="status" className="dim">{execution?.result.isTruncated === false && `${plural(execution.result.rows.length, 'row')} in ${count(execution.elapsedMs)} ms`}</span>
          </p>
          <ErrorMessage problem={problem} />
          {execution ? <Results {...execution} /> : !problem && <Placeholder>{isBusy ? LOADING : 'Ctrl+Enter runs the query. `$__timeFilter(time)` and `$__timeGroup(time, $__interval)` follow the time range.'}</Placeholder>}
        </div>
        <SchemaBrowser insert={insert} />
      </div>
    </View>
  );
}

function Results({ query, expanded, range, result }: Execution) {
  const canWrite = usePermissions()('twins:write');
  const [display, setDisplay] = useQueryParam('show', 'table');
  const panel: DashboardPanel = { title: 'Result', type: DISPLAYS.find(([type]) => type === display)?.[0] ?? 'table', query };
  const save = () => downloadResponse('result.csv', { ...sqlRequest(expanded), query: { format: 'csv' } });
  return (
    <>
      <div className="bar">
        <span className="segments">
          {DISPLAYS.map(([type, label]) => (
            <button key={type} type="button" aria-pressed={type === panel.type} onClick={() => setDisplay(type)}>{label}</button>
          ))}
        </span>
        <Action action={save}><Download /> Download CSV</Action>
        {canWrite && <DialogButton label="Add to dashboard">{(close) => <AddToDashboard panel={panel} close={close} />}</DialogButton>}
      </div>
      <QueryResultView result={result} panel={panel} range={range} isExact />
    </>
  );
}
