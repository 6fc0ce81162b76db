/** Shared UI components. */

import type { LucideIcon } from 'lucide-react';
import { CircleAlert, Inbox, LoaderCircle } from 'lucide-react';
import type { ReactNode, SyntheticEvent } from 'react';
import { useEffect, useId, useLayoutEffect, useRef, useState } from 'react';

import type { ApiRequest, Problem } from '../api/client';
import { curl, shellQuote, warningListeners } from '../api/client';
import { useAction } from '../api/hooks';
import { ago, dateTime } from '../format';
import { tenant } from '../route';

export type Tone = 'good' | 'warn' | 'bad' | 'busy' | 'plain';

/** Each tone has its own symbol, so that colour is never the only indicator. */
const SHAPES: Record<Tone, string> = { good: '●', warn: '▲', bad: '■', busy: '◐', plain: '○' };

export const Badge = ({ tone = 'plain', children }: { tone?: Tone; children: ReactNode }) => (
  <span className={`badge ${tone}`}>
    <span aria-hidden="true">{SHAPES[tone]}</span> {children}
  </span>
);

export const RelativeTime = ({ at }: { at: string | null | undefined }) =>
  at ? (
    <time dateTime={at} title={dateTime(at)}>
      {ago(at)}
    </time>
  ) : (
    <>–</>
  );

export const ErrorMessage = ({ problem }: { problem: Problem | undefined }) =>
  problem ? (
    <p className="error" role="alert">
      <Code text={problem.message} />
    </p>
  ) : null;

/** Renders the backtick-quoted parts of a message as code. */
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
  // The clipboard API is available only on localhost and over TLS.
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

const CommandLine = ({ name, text }: { name: string; text: string }) => (
  <div className="line">
    <span>{name}</span>
    <code>{text}</code>
    <Copy text={text} label={`Copy ${name}`} />
  </div>
);

/** Selects this cluster and tenant. As with curl, the token comes from HOLDFAST_TOKEN. */
const withTarget = (command: string) => `HOLDFAST_URL=${shellQuote(location.origin)} ${tenant() ? `HOLDFAST_TENANT=${shellQuote(tenant())} ` : ''}${command}`;

/** Shows the equivalent CLI and curl commands for a request. */
export const RequestCommands = ({ apiRequest, command }: { apiRequest: ApiRequest; command?: string | undefined }) => (
  <details className="request">
    <summary>Show command</summary>
    {command && <CommandLine name="holdfast" text={withTarget(command)} />}
    <CommandLine name="curl" text={curl(apiRequest)} />
  </details>
);

interface ViewProps {
  title: ReactNode;
  /** Rendered next to the title. */
  headerActions?: ReactNode;
  /** Rendered at the end of the header. */
  tools?: ReactNode;
  apiRequest: ApiRequest;
  command?: string;
  problem?: Problem | undefined;
  children: ReactNode;
}

export function View({ title, headerActions, tools, apiRequest, command, problem, children }: ViewProps) {
  const heading = useRef<HTMLHeadingElement>(null);
  // Moving the focus announces the new view to screen reader and keyboard users.
  useEffect(() => heading.current?.focus({ preventScroll: true }), []);
  return (
    <>
      <header className="view">
        <h1 ref={heading} tabIndex={-1}>
          {title}
        </h1>
        {headerActions}
        <RequestCommands apiRequest={apiRequest} command={command} />
        {tools && <div className="tools">{tools}</div>}
      </header>
      <ErrorMessage problem={problem} />
      <WriteWarning />
      {children}
    </>
  );
}

/** The last warning about an accepted write or a download. It stays in view, because the form may be far down the page. */
function WriteWarning() {
  const [text, setText] = useState('');
  useEffect(() => {
    warningListeners.add(setText);
    return () => void warningListeners.delete(setText);
  }, []);
  return text ? (
    <p className="notice floating" role="status">
      <span>Warning: <Code text={text} /></span>
      <button type="button" onClick={() => setText('')}>Dismiss</button>
    </p>
  ) : null;
}

export function Panel({ title, headerActions, children }: { title: string; headerActions?: ReactNode; children: ReactNode }) {
  const id = useId();
  return (
    <section className="panel" aria-labelledby={id}>
      <header>
        <h2 id={id}>{title}</h2>
        {headerActions}
      </header>
      {children}
    </section>
  );
}

export const Empty = ({ children }: { children: ReactNode }) => <p className="empty">{children}</p>;

export const LOADING = 'Loading …';
export const UNKNOWN = 'Unknown: the request failed.';

/** Takes the place of a table or a chart that is empty, loading or has failed. */
export const Placeholder = ({ children }: { children: ReactNode }) => (
  <div className="placeholder" aria-busy={children === LOADING}>
    {children === LOADING ? <LoaderCircle className="spinner" /> : children === UNKNOWN ? <CircleAlert /> : <Inbox />}
    <Empty>{typeof children === 'string' ? <Code text={children} /> : children}</Empty>
  </div>
);

export const IconButton = ({ icon: Icon, label, action }: { icon: LucideIcon; label: string; action: () => unknown }) => (
  <button type="button" className="icon" aria-label={label} title={label} onClick={() => action()}>
    <Icon />
  </button>
);

/** A button that opens the dialog that `children` renders. */
export function DialogButton({ label, className, children }: { label: ReactNode; className?: string; children: (close: () => void) => ReactNode }) {
  const [isOpen, setOpen] = useState(false);
  return (
    <>
      <button type="button" className={className} onClick={() => setOpen(true)}>
        {label}
      </button>
      {isOpen && children(() => setOpen(false))}
    </>
  );
}

/** A list of name-value pairs. */
export const PropertyList = ({ properties }: { properties: [name: string, value: ReactNode][] }) => (
  <dl className="facts">
    {properties.map(([name, value]) => (
      <div key={name}>
        <dt>{name}</dt>
        <dd>{value}</dd>
      </div>
    ))}
  </dl>
);

/** Keys and other secrets, each with a copy button. */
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
  action: () => Promise<unknown>;
  /** The text of a confirmation. A function can query a current count first. */
  confirmText?: string | (() => Promise<string>);
  className?: string;
}

/** A button that performs an action and shows its error. */
export function Action({ children, action, confirmText, className }: ActionProps) {
  const [confirmation, setConfirmation] = useState<Pick<Confirmation, 'text' | 'action'>>();
  const { isBusy, problem, run } = useAction(async () => {
    if (typeof confirmText === 'function') setConfirmation({ text: await confirmText(), action });
    else await action();
  });
  const click = () => (typeof confirmText === 'string' ? setConfirmation({ text: confirmText, action }) : void run());
  return (
    <>
      <button type="button" className={className} disabled={isBusy} onClick={click}>
        {children}
      </button>
      {confirmation && <ConfirmDialog label={children} {...confirmation} close={() => setConfirmation(undefined)} />}
      <ErrorMessage problem={problem} />
    </>
  );
}

/** Text and action are captured together, so that they still match if the page changes behind the dialog. */
export interface Confirmation {
  label: ReactNode;
  text: ReactNode;
  action: () => Promise<unknown>;
}

export function ConfirmDialog({ label, text, action, close }: Confirmation & { close: () => void }) {
  const { isBusy, problem, run } = useAction(action);
  return (
    <Dialog title={label} close={close}>
      <p>{text}</p>
      <ErrorMessage problem={problem} />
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

/** A native modal dialog: it traps the focus, closes on Escape and then restores the focus. */
export function Dialog({ title, close, children }: { title: ReactNode; close: () => void; children: ReactNode }) {
  const dialog = useRef<HTMLDialogElement>(null);
  const id = useId();
  // The focus is restored only if the dialog is closed before it is removed from the DOM.
  useLayoutEffect(() => {
    const { current } = dialog;
    current?.showModal();
    return () => current?.close();
  }, []);
  // React also delivers the events of nested dialogs.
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
  /** The label of the submit button. */
  submitLabel: string;
  action: (data: FormData) => Promise<unknown>;
  children: ReactNode;
}

export function FormDialog({ title, close, submitLabel, action, children }: FormProps) {
  const { isBusy, problem, run } = useAction(action);
  return (
    <Dialog title={title} close={close}>
      <form
        onSubmit={(event) => {
          event.preventDefault();
          void run(new FormData(event.currentTarget)).then((isDone) => isDone && close());
        }}
      >
        {children}
        <ErrorMessage problem={problem} />
        <footer>
          <button type="button" onClick={close}>
            Cancel
          </button>
          <button className="main" disabled={isBusy}>
            {submitLabel}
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

export const Checkbox = ({ name, isOn = false, children }: { name: string; isOn?: boolean; children: ReactNode }) => (
  <label className="check">
    <input type="checkbox" name={name} defaultChecked={isOn} /> {children}
  </label>
);

/** The trimmed value of a form field. */
export const formValue = (data: FormData, name: string): string => {
  const value = data.get(name);
  return typeof value === 'string' ? value.trim() : '';
};

interface SelectProps {
  label: string;
  value: string;
  options: readonly (readonly [value: string, label: string])[];
  set: (value: string) => void;
}

export const Select = ({ label, value, options, set }: SelectProps) => (
  <label className="choice">
    {label}{' '}
    <select value={value} onChange={(event) => set(event.target.value)}>
      {options.map(([value, label]) => (
        <option key={value} value={value}>
          {label}
        </option>
      ))}
    </select>
  </label>
);

interface TextFilterProps {
  label: string;
  hint?: string;
  value: string;
  set: (value: string) => void;
}

/** A text input that applies its value on blur or Enter. */
export const TextFilter = ({ label, hint, value, set }: TextFilterProps) => (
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
