/** The small parts that every view is made of. */

import type { ReactNode, SyntheticEvent } from 'react';
import { useEffect, useId, useLayoutEffect, useRef, useState } from 'react';

import type { Asked, Problem } from '../api/ask';
import { curl, word } from '../api/ask';
import { useDo } from '../api/hooks';
import { ago, moment } from '../format';
import { tenant } from '../route';

export type Tone = 'good' | 'warn' | 'bad' | 'busy' | 'plain';

/** By shape and word too, never by colour alone. */
const SHAPES: Record<Tone, string> = { good: '●', warn: '▲', bad: '■', busy: '◐', plain: '○' };

export const Badge = ({ tone = 'plain', children }: { tone?: Tone; children: ReactNode }) => (
  <span className={`badge ${tone}`}>
    <span aria-hidden="true">{SHAPES[tone]}</span> {children}
  </span>
);

export const Ago = ({ at }: { at: string | null | undefined }) =>
  at ? (
    <time dateTime={at} title={moment(at)}>
      {ago(at)}
    </time>
  ) : (
    <>–</>
  );

export const Trouble = ({ problem }: { problem: Problem | undefined }) =>
  problem ? (
    <p className="trouble" role="alert">
      <Code text={problem.message} />
    </p>
  ) : null;

/** Text of the product, whose commands stand between backticks. */
export const Code = ({ text }: { text: string }) => (
  <>{text.split('`').map((part, at) => (at % 2 ? <code key={at}>{part}</code> : part))}</>
);

export function Copy({ text, label = 'Copy' }: { text: string; label?: string }) {
  const [isDone, setDone] = useState(false);
  useEffect(() => {
    if (!isDone) return;
    const timer = setTimeout(() => setDone(false), 2_000);
    return () => clearTimeout(timer);
  }, [isDone]);
  // Browsers have a clipboard for pages from this machine and over TLS only.
  if (!isSecureContext) return null;
  const copy = async () => {
    await navigator.clipboard.writeText(text);
    setDone(true);
  };
  return (
    <button type="button" className="quiet" onClick={() => void copy()}>
      <span aria-live="polite">{isDone ? 'Copied' : label}</span>
    </button>
  );
}

const Line = ({ name, text }: { name: string; text: string }) => (
  <div className="line">
    <span>{name}</span>
    <code>{text}</code>
    <Copy text={text} label={`Copy ${name}`} />
  </div>
);

/** What the view asks, for who would rather type it. */
export const Request = ({ asked, command }: { asked: Asked; command?: string | undefined }) => (
  <details className="request">
    <summary>As a command</summary>
    {command && <Line name="holdfast" text={tenant() ? `HOLDFAST_TENANT=${word(tenant())} ${command}` : command} />}
    <Line name="curl" text={curl(asked)} />
  </details>
);

interface ViewProps {
  title: ReactNode;
  /** Beside the title. */
  beside?: ReactNode;
  asked: Asked;
  command?: string;
  problem?: Problem | undefined;
  children: ReactNode;
}

export function View({ title, beside, asked, command, problem, children }: ViewProps) {
  const heading = useRef<HTMLHeadingElement>(null);
  // Who listens or types learns that another view is here.
  useEffect(() => heading.current?.focus({ preventScroll: true }), []);
  return (
    <>
      <header className="view">
        <h1 ref={heading} tabIndex={-1}>
          {title}
        </h1>
        {beside}
        <Request asked={asked} command={command} />
      </header>
      <Trouble problem={problem} />
      {children}
    </>
  );
}

export function Panel({ title, beside, children }: { title: string; beside?: ReactNode; children: ReactNode }) {
  const id = useId();
  return (
    <section className="panel" aria-labelledby={id}>
      <header>
        <h2 id={id}>{title}</h2>
        {beside}
      </header>
      {children}
    </section>
  );
}

export const Empty = ({ children }: { children: ReactNode }) => <p className="empty">{children}</p>;

/** A list of names and what they are. */
export const Facts = ({ facts }: { facts: [name: string, value: ReactNode][] }) => (
  <dl className="facts">
    {facts.map(([name, value]) => (
      <div key={name}>
        <dt>{name}</dt>
        <dd>{value}</dd>
      </div>
    ))}
  </dl>
);

/** Keys and the like, each to be copied. */
export const Secrets = ({ secrets }: { secrets: [name: string, text: string | null | undefined][] }) =>
  secrets.map(
    ([name, text]) =>
      text && (
        <p key={name}>
          <small>{name}</small> <Copy text={text} />
          <br />
          <code>{text}</code>
        </p>
      ),
  );

interface ActionProps {
  children: ReactNode;
  work: () => Promise<unknown>;
  /** The text of a confirmation. A function can query a current count first. */
  sure?: string | (() => Promise<string>);
  className?: string;
}

/** A button that performs an action and shows its error. */
export function Action({ children, work, sure, className }: ActionProps) {
  const [confirmation, setConfirmation] = useState<Pick<Confirmation, 'text' | 'work'>>();
  const { isBusy, problem, run } = useDo(async () => {
    if (typeof sure === 'function') setConfirmation({ text: await sure(), work });
    else await work();
  });
  const click = () => (typeof sure === 'string' ? setConfirmation({ text: sure, work }) : void run());
  return (
    <>
      <button type="button" className={className} disabled={isBusy} onClick={click}>
        {children}
      </button>
      {confirmation && <ConfirmDialog label={children} {...confirmation} close={() => setConfirmation(undefined)} />}
      <Trouble problem={problem} />
    </>
  );
}

/** Text and work are captured together, so that the dialog does what it says even if the page changes behind it. */
export interface Confirmation {
  label: ReactNode;
  text: ReactNode;
  work: () => Promise<unknown>;
}

export function ConfirmDialog({ label, text, work, close }: Confirmation & { close: () => void }) {
  const { isBusy, problem, run } = useDo(work);
  return (
    <Dialog title={label} close={close}>
      <p>{text}</p>
      <Trouble problem={problem} />
      <footer>
        <button type="button" onClick={close}>
          Cancel
        </button>
        <button type="button" className="main" disabled={isBusy} onClick={() => void run().then((isDone) => isDone && close())}>
          {label}
        </button>
      </footer>
    </Dialog>
  );
}

/** The browser's own: it keeps the focus inside, ends with Escape, and gives the focus back. */
export function Dialog({ title, close, children }: { title: ReactNode; close: () => void; children: ReactNode }) {
  const dialog = useRef<HTMLDialogElement>(null);
  const id = useId();
  // Closed while it is still in the page: only then the focus goes back.
  useLayoutEffect(() => {
    const { current } = dialog;
    current?.showModal();
    return () => current?.close();
  }, []);
  // React tells of a dialog within this one, too.
  const closeOwn = (event: SyntheticEvent) => event.target === event.currentTarget && close();
  return (
    <dialog ref={dialog} aria-labelledby={id} onCancel={closeOwn} onClose={closeOwn}>
      <h2 id={id}>{title}</h2>
      {children}
    </dialog>
  );
}

interface FormProps {
  title: string;
  close: () => void;
  /** What the button says. */
  doing: string;
  work: (data: FormData) => Promise<unknown>;
  children: ReactNode;
}

export function FormDialog({ title, close, doing, work, children }: FormProps) {
  const { isBusy, problem, run } = useDo(work);
  return (
    <Dialog title={title} close={close}>
      <form
        onSubmit={(event) => {
          event.preventDefault();
          void run(new FormData(event.currentTarget)).then((isDone) => isDone && close());
        }}
      >
        {children}
        <Trouble problem={problem} />
        <footer>
          <button type="button" onClick={close}>
            Cancel
          </button>
          <button className="main" disabled={isBusy}>
            {doing}
          </button>
        </footer>
      </form>
    </Dialog>
  );
}

export const Field = ({ label, hint, children }: { label: string; hint?: string; children: ReactNode }) => (
  <label className="field">
    <span>{label}</span>
    {children}
    {hint && <small>{hint}</small>}
  </label>
);

export const Check = ({ name, isOn = false, children }: { name: string; isOn?: boolean; children: ReactNode }) => (
  <label className="check">
    <input type="checkbox" name={name} defaultChecked={isOn} /> {children}
  </label>
);

/** What somebody typed there. */
export const typed = (data: FormData, name: string): string => {
  const value = data.get(name);
  return typeof value === 'string' ? value.trim() : '';
};

interface ChoiceProps {
  label: string;
  value: string;
  among: readonly (readonly [value: string, label: string])[];
  set: (value: string) => void;
}

export const Choice = ({ label, value, among, set }: ChoiceProps) => (
  <label className="choice">
    {label}{' '}
    <select value={value} onChange={(event) => set(event.target.value)}>
      {among.map(([value, label]) => (
        <option key={value} value={value}>
          {label}
        </option>
      ))}
    </select>
  </label>
);

interface NamesProps {
  label: string;
  hint?: string;
  value: string;
  set: (value: string) => void;
}

/** Taken once somebody leaves the field, or with Enter. */
export const Names = ({ label, hint, value, set }: NamesProps) => (
  <label className="choice">
    {label}{' '}
    <input
      key={value}
      defaultValue={value}
      placeholder={hint}
      spellCheck={false}
      onBlur={(event) => set(event.target.value.trim())}
      onKeyDown={(event) => event.key === 'Enter' && set(event.currentTarget.value.trim())}
    />
  </label>
);
