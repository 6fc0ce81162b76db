/** Loads the session, and shows the sign-in form or the console. */

import { useEffect, useState } from 'react';

import { Problem, request, signOutListeners } from './api/client';
import type { Session } from './api/types';
import { SessionProvider } from './session';
import { Layout } from './shell/layout';
import { signIn, SignIn } from './signin';

type State = { session: Session } | { reason: string } | 'loading';

const LINK = 'sign-in';
const LINK_EXPIRED = 'This link has expired or was already used. Sign in with a token, or request a new link.';

/** Loads the session. The one-time code of a sign-in link is first removed from the URL, so that it cannot be copied. */
async function loadSession(): Promise<State> {
  const [, code] = new RegExp(`^#/${LINK}/([\\w-]+)`).exec(location.hash) ?? [];
  if (code) history.replaceState(null, '', '#/');
  try {
    if (code) await signIn(code);
    return { session: (await request<Session>({ path: '/api/v1/session' })).body };
  } catch (error) {
    if (error instanceof Problem && error.status === 401) return { reason: code ? LINK_EXPIRED : '' };
    return { reason: error instanceof Error ? error.message : String(error) };
  }
}

export function App() {
  const [state, setState] = useState<State>('loading');
  const reload = () => void loadSession().then(setState);
  useEffect(() => {
    reload();
    const out = () => setState((state) => (typeof state === 'object' && 'session' in state ? { reason: 'Your session has ended.' } : state));
    signOutListeners.add(out);
    addEventListener('hashchange', linked);
    return () => {
      signOutListeners.delete(out);
      removeEventListener('hashchange', linked);
    };
    function linked() {
      if (location.hash.startsWith(`#/${LINK}/`)) reload();
    }
  }, []);
  if (state === 'loading') return null;
  if ('reason' in state) return <SignIn reason={state.reason} done={reload} />;
  const signOut = () => void request({ method: 'DELETE', path: '/api/v1/session' }).finally(() => setState({ reason: '' }));
  return (
    <SessionProvider session={state.session}>
      <Layout signOut={signOut} />
    </SessionProvider>
  );
}
