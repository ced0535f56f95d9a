// Sign-in with a token. The coordinator keeps it in a cookie that scripts cannot read.
import { Actions, busy, useAction } from "./actions.js";
import { query } from "./address.js";
import { html, useRef, useState } from "./render.js";
import { asError } from "./requests.js";
import { fillBody } from "./shell.js";

const REFUSED = "the fleet does not accept this token. It may be incomplete, expired or revoked.";

/** Returns the address that was asked for, if it is one of this coordinator. */
function nextPage() {
  const next = URL.parse(query.get("next") ?? "/", location.origin);
  return next?.origin === location.origin ? next.href : "/";
}

function SignIn() {
  const [refusal, setRefusal] = useState("");
  const { isBusy, run } = useAction((outcome) => setRefusal(outcome?.text ?? ""));
  const token = useRef(/** @type {HTMLInputElement | null} */ (null));
  /** @param {SubmitEvent} event */
  const submit = (event) => {
    event.preventDefault();
    run(async (send) => {
      await send("/api/login", { token: token.current?.value }).catch((error) => {
        throw asError(error).status === 401 ? new Error(REFUSED) : error;
      });
      return { text: "", next: nextPage() };
    });
  };
  return html`<main id="main" class="signin"><h1>Sign in to Fleetune</h1>
    <form onSubmit=${submit}><label for="token">Token</label>
      <input ref=${token} id="token" type="password" required autofocus autocomplete="current-password" aria-describedby="help" />
      <button class="primary" ...${busy(isBusy)}>Sign in</button><p class="bad" id="refused" role="alert">${refusal}</p></form>
    <p id="help" class="muted">No token yet? An admin of this fleet creates one with</p>
    <pre class="recipe wrap">fleetune token create --user NAME --role submitter</pre></main><${Actions} />`;
}

fillBody(html`<${SignIn} />`);
