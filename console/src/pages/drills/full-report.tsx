/** Embeds the HTML report of a run in a frame that cannot run scripts. */

import { Download } from 'lucide-react';

import { send } from '../../api/client';
import { usePoll } from '../../api/hooks';
import { download } from '../../download';
import { ErrorMessage, Panel } from '../../ui/basics';

const STYLE = /<style>(.*?)<\/style>/s;

const load = async (signal: AbortSignal, path: string) => ({ body: await (await send({ path }, signal)).text() });

/** The frame inherits the console's content security policy, which rejects styles in markup, but allows the CSSOM. */
function applyStyles(frame: HTMLIFrameElement, html: string): void {
  const view = frame.contentDocument?.defaultView;
  if (!view) return;
  const { document } = view;
  const sheet = new view.CSSStyleSheet();
  sheet.replaceSync(`${STYLE.exec(html)?.[1] ?? ''} body { max-width: none; margin: 0 }`);
  document.adoptedStyleSheets = [sheet];
  for (const element of document.querySelectorAll<HTMLElement>('[data-style]')) element.style.cssText = element.dataset.style ?? '';
  frame.style.height = `${document.documentElement.offsetHeight + 20}px`;
}

export function FullReport({ path }: { path: string }) {
  const { body: html, problem } = usePoll(`${path}/report`, load);
  return (
    <Panel title="Full report" headerActions={html && <button type="button" onClick={() => download('report.html', [html])}><Download /> Download</button>}>
      <ErrorMessage problem={problem} />
      {html && <iframe title="Full report" sandbox="allow-same-origin" srcDoc={html.replace(STYLE, '').replaceAll(' style="', ' data-style="')} onLoad={(event) => applyStyles(event.currentTarget, html)} />}
    </Panel>
  );
}
