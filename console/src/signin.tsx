/** The sign-in form. It exchanges a token for an HttpOnly session cookie. */

import type { ApiRequest } from './api/client';
import { request } from './api/client';
import { useAction, useQuery } from './api/hooks';
import type { OidcStatus } from './api/types';
import { Logo } from './shell/logo';
import { ErrorMessage, Field, formValue } from './ui/basics';

export const signIn = (token: string) =>
  request({ method: 'POST', path: '/api/v1/session', headers: { Authorization: `Bearer ${token}` } } satisfies ApiRequest);

export function SignIn({ reason, done }: { reason: string; done: () => void }) {
  const { isBusy, problem, run } = useAction(signIn);
  const hasSso = useQuery<OidcStatus>({ path: '/api/v1/oidc' }).body?.enabled;
  return (
    <main className="sign-in">
      <h1>
        <Logo />
      </h1>
      {reason && <p role="alert">{reason}</p>}
      {hasSso && (
        <button type="button" className="main" onClick={() => location.assign(`/api/v1/oidc/login${location.search}`)}>
          Sign in with SSO
        </button>
      )}
      <form
        onSubmit={(event) => {
          event.preventDefault();
          const token = formValue(new FormData(event.currentTarget), 'token');
          void run(token).then((isDone) => isDone && done());
        }}
      >
        <Field label="Token">
          <input name="token" type="password" autoComplete="current-password" required />
        </Field>
        <ErrorMessage problem={problem} />
        <button className={hasSso ? undefined : 'main'} disabled={isBusy}>
          Sign in
        </button>
      </form>
      <p className="dim">
        <code>holdfast console</code> prints a sign-in link. <code>holdfast token create</code> creates a token for
        another user.
      </p>
    </main>
  );
}
