/** The global search for pages, devices, jobs, rules and dashboards. Ctrl+K or / opens it. */

import { Command } from 'cmdk';
import { Search } from 'lucide-react';
import { useEffect, useLayoutEffect, useRef, useState } from 'react';

import { useDebounced, useQuery } from '../api/hooks';
import { usePages } from '../api/pages';
import type { Dashboard, Job, Page, Rule } from '../api/types';
import { ruleLink } from '../pages/alarms/model';
import { to } from '../route';
import { usePermissions } from '../session';
import { Dialog, ErrorMessage } from '../ui/basics';
import { idContains, literal } from '../ui/device-filter';
import { VIEWS } from './views';

const RESULTS_MAX = 6;

interface SearchResult {
  kind: string;
  label: string;
  href: string;
  id?: string;
}

export function GlobalSearch() {
  const [isOpen, setOpen] = useState(false);
  useLayoutEffect(() => {
    const onKey = (event: KeyboardEvent) => {
      const isTyping = event.target instanceof Element && event.target.matches('input, textarea, select');
      const isShortcut = event.ctrlKey || event.metaKey ? event.key === 'k' : event.key === '/' && !isTyping;
      if (!isShortcut || document.querySelector('dialog[open]')) return;
      event.preventDefault();
      setOpen(true);
    };
    addEventListener('keydown', onKey);
    return () => removeEventListener('keydown', onKey);
  }, []);
  return (
    <>
      <button type="button" className="search" aria-keyshortcuts="Control+K /" onClick={() => setOpen(true)}>
        <Search /> <span>Go to device, job or rule</span> <kbd aria-hidden="true">Ctrl K</kbd>
      </button>
      {isOpen && <SearchDialog close={() => setOpen(false)} />}
    </>
  );
}

function useResults(text: string) {
  const can = usePermissions();
  const settled = useDebounced(text);
  const devices = (where: string) => ({ path: '/api/v1/devices', query: { where, select: 'id', limit: RESULTS_MAX } });
  // The exact id is one read, and might not be among the first matches of the scan.
  const exact = useQuery<Page<{ id: string }>>(text ? devices(`id = ${literal(text)}`) : null);
  const similar = usePages<{ id: string }>(devices(settled && idContains(settled)));
  const jobs = useQuery<Page<Job>>({ path: '/api/v1/jobs', query: { limit: 1_000, partial: true } });
  const rules = useQuery<Page<Rule>>({ path: '/api/v1/rules' });
  const dashboards = useQuery<Page<Dashboard>>({ path: '/api/v1/dashboards' });
  const ids = new Set([...(exact.body?.items ?? []), ...similar.rows].map(({ id }) => id));
  const groups: (SearchResult[] | undefined)[] = [
    VIEWS.filter(({ needs }) => can(needs)).map(({ label, path }) => ({ kind: 'Page', label, href: to([path]) })),
    [...ids].map((id) => ({ kind: 'Device', label: id, href: to(['devices', id]) })),
    jobs.body?.items.map(({ id, name }) => ({ kind: 'Job', label: name, id, href: to(['jobs', id]) })),
    rules.body?.items.map(({ name }) => ({ kind: 'Rule', label: name, href: ruleLink(name) })),
    dashboards.body?.items.map(({ name, title }) => ({ kind: 'Dashboard', label: title, id: name, href: to(['dashboards', name]) })),
  ];
  const isExact = ({ label, id }: SearchResult) => label.toLowerCase() === text.toLowerCase() || id === text;
  const exactFirst = (a: SearchResult, b: SearchResult) => Number(isExact(b)) - Number(isExact(a));
  const matches = (result: SearchResult) => isExact(result) || result.label.toLowerCase().includes(text.toLowerCase());
  const results = groups.flatMap((group = []) => group.filter(matches).sort(exactFirst).slice(0, RESULTS_MAX)).sort(exactFirst);
  const queries = [exact, similar, jobs, rules, dashboards];
  return { results, isFinal: results.some(isExact) || (settled === text && !queries.some(({ isLoading }) => isLoading)), problem: queries.find(({ problem }) => problem)?.problem };
}

function SearchDialog({ close }: { close: () => void }) {
  const [text, setText] = useState('');
  const [highlighted, setHighlighted] = useState({ first: '', href: '' });
  const [isSubmitted, setSubmitted] = useState(false);
  const { results, isFinal, problem } = useResults(text.trim());
  const input = useRef<HTMLInputElement>(null);
  // The dialog would focus the container of the input.
  useLayoutEffect(() => input.current?.focus(), []);
  const first = results[0]?.href ?? '';
  const selected = highlighted.first === first && results.some(({ href }) => href === highlighted.href) ? highlighted.href : first;
  const open = (href: string) => {
    close();
    location.assign(href);
  };
  // Enter may be pressed before the results arrive.
  useEffect(() => {
    if (isSubmitted && isFinal && selected) open(selected);
  });
  return (
    <Dialog title="Search" close={close}>
      <Command label="Device, job, rule, dashboard or page" shouldFilter={false} loop value={selected} onValueChange={(href) => setHighlighted({ first, href })}>
        <Command.Input
          ref={input}
          placeholder="Search devices, jobs, rules, dashboards and pages"
          maxLength={128}
          value={text}
          onValueChange={(text) => {
            setText(text);
            setSubmitted(false);
          }}
          onKeyDown={(event) => {
            if (event.key !== 'Enter') return;
            event.preventDefault();
            setSubmitted(true);
          }}
        />
        <Command.List label="Results" hidden={results.length === 0}>
          {results.map(({ kind, label, href }) => (
            <Command.Item key={href} value={href} onSelect={() => open(href)}>
              {label} <small>{kind}</small>
            </Command.Item>
          ))}
        </Command.List>
      </Command>
      <ErrorMessage problem={problem} />
      <footer>
        <small role="status">{!isFinal ? 'Searching …' : first ? 'Arrow keys select, and Enter opens.' : 'No results.'}</small>
        <button type="button" onClick={close}>Close</button>
      </footer>
    </Dialog>
  );
}
