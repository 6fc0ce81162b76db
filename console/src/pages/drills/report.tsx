/** The report of a drill or of a load test. */

import { useState } from 'react';

import type { Report } from '../../api/types';
import { count, number } from '../../format';
import type { Tone } from '../../ui/basics';
import { Badge, Facts, Field, Panel } from '../../ui/basics';
import { Table } from '../../ui/table';

const TONES = { yes: 'good', no: 'bad' } as const;
const VERDICTS: Record<string, Tone> = { pass: 'good', harness_failure: 'warn' };
const HOLDS: Record<string, string> = { yes: 'holds', no: 'broken' };

export const Verdict = ({ verdict }: { verdict: string }) => (
  <Badge tone={VERDICTS[verdict] ?? 'bad'}>{verdict.replaceAll('_', ' ')}</Badge>
);

/** What is broken comes first, what was not judged last. */
const weight = (holds: string) => (holds === 'no' ? 0 : holds === 'yes' ? 1 : 2);

const seconds = (us: number | null | undefined) => (typeof us === 'number' ? `${(us / 1e6).toFixed(1)} s` : '–');

/** Read here, sent nowhere. */
export function ReportOfFile() {
  const [report, setReport] = useState<Report>();
  const [mistake, setMistake] = useState('');
  const open = async (file: File | undefined) => {
    if (!file) return;
    try {
      const read = JSON.parse(await file.text()) as Partial<Report>;
      if (!read.verdict || !(read.rulings ?? read.run)) throw new Error();
      setReport({ reasons: [], ...read } as Report);
      setMistake('');
    } catch {
      setReport(undefined);
      setMistake(`${file.name} is no report: open result.json of a drill, or report.json of a run`);
    }
  };
  return (
    <Panel title="Read a report from a file">
      <Field label="result.json of holdfast chaos run, or report.json of holdfast sim run" hint="It stays in your browser.">
        <input type="file" accept=".json" onChange={(event) => void open(event.target.files?.[0])} />
      </Field>
      {mistake && (
        <p className="trouble" role="alert">
          {mistake}
        </p>
      )}
      {report && <Read report={report} />}
    </Panel>
  );
}

export function Read({ report }: { report: Report }) {
  const { run, rulings, faults = [], latency_ms: latency } = report;
  const sent = report.sent ?? report.counts?.sent ?? 0;
  const acked = report.acknowledged ?? report.counts?.acked ?? 0;
  return (
    <article aria-label="Report">
      <h3>
        {report.title ?? run?.description ?? run?.name}{' '}
        <Verdict verdict={report.verdict} />
      </h3>
      <p>{report.teaches}</p>
      <Facts
        facts={[
          ['Acknowledged', `${count(acked)} of ${count(sent)} sent`],
          ...(report.audit ? [['Lost', count(report.audit.lost.messages)] as [string, string]] : []),
          ...(latency ? [['Half within', `${number(latency.p50)} ms`], ['99 of 100 within', `${number(latency.p99)} ms`]] as [string, string][] : []),
        ]}
      />
      <ul>
        {report.reasons.map((reason) => (
          <li key={reason}>{reason}</li>
        ))}
      </ul>
      {faults.length > 0 && (
        <Table
          label="What was broken"
          isProse
          rows={faults}
          id={({ id }) => id}
          empty=""
          columns={[
            { title: 'At', cell: ({ from_us }) => seconds(from_us), isFigure: true },
            { title: 'Fault', cell: ({ kind }) => kind },
            { title: 'Nodes', cell: ({ nodes }) => nodes.join(', ') || '–' },
            { title: 'Outcome', cell: ({ outcome, why }) => (outcome === 'installed' ? outcome : `${outcome}: ${why}`) },
            { title: 'Served again after', cell: ({ measured }) => seconds(measured?.recover_us), isFigure: true },
          ]}
        />
      )}
      {rulings && (
        <Table
          isProse
          label="What was judged"
          rows={rulings.toSorted((a, b) => weight(a.holds) - weight(b.holds))}
          id={({ invariant }) => invariant}
          empty=""
          columns={[
            {
              title: 'Kept',
              cell: ({ holds }) => <Badge tone={holds in TONES ? TONES[holds as keyof typeof TONES] : 'plain'}>{HOLDS[holds] ?? 'not judged'}</Badge>,
            },
            {
              title: 'Promise',
              cell: ({ sentence, evidence }) => (
                <>
                  {sentence}
                  <br />
                  <small>{evidence}</small>
                </>
              ),
            },
          ]}
        />
      )}
      {report.rerun && (
        <p>
          Again: <code>{report.rerun}</code>
        </p>
      )}
    </article>
  );
}
