// SPDX-License-Identifier: Apache-2.0

package randomedits

import (
	"time"

	"funlab.casa/omen/internal/testutil/wait"
)

// pickTarget returns a certificate that a server uses, and that server.
func (r *run) pickTarget() (target, *server) {
	t := target{0, shop}
	if r.HasSystemd {
		t = pick(r, t, target{0, r.file.blogServer}, target{0, nginx}, target{0, apps}, target{1, nginx})
	}
	return t, r.hosts[t.host].server(serverOf(t.certificate))
}

func (r *run) withHook(f file, t target) file {
	f.hooked = t
	f.hookHasUnit = r.HasSystemd && r.chooses("the hook of "+t.certificate+" has service.unit")
	return f
}

func (r *run) failHook() {
	h, broken := r.hosts[0], r.withHook(r.nextFile(), target{0, shop})
	broken.choices[clientSlot] = (r.file.choices[clientSlot] + 1) % len(alternatives()[clientSlot])
	h.isFaulty = true
	r.setHook(h, "fail")
	r.broadenRole("allow_any_name")
	c := r.apply(broken)
	r.wantOutput(c, "Failed on "+h.Name, undone)
	r.wantWithdrawn(c, lostRoleSetting)
	r.converge(r.file)
	r.setHook(h, "")
}

func (r *run) interruptApply() {
	h, next := r.hosts[0], r.nextFile()
	broken := r.withHook(next, target{0, shop})
	h.isFaulty = true
	r.setHook(h, "kill")
	r.wantOutput(r.apply(broken), "Failed on")
	r.wasKilled = true
	r.converge(pick(r, r.file, broken))
	r.converge(next)
}

// prepareHook adds a hook to fleet.toml, and returns its host and a command that runs the hook.
func (r *run) prepareHook() (*host, *command) {
	t, s := r.pickTarget()
	hooked := r.withHook(r.file, t)
	if r.chooses("the hook has worked before") {
		r.converge(hooked)
		return s.host, &command{line: "omen renew " + s.host.Name}
	}
	r.writeFile(hooked)
	return s.host, &command{line: applyLine}
}

func (r *run) stopInHook() {
	original := r.file
	h, c := r.prepareHook()
	h.isFaulty = true
	r.setHook(h, pick(r, "stop fail", "stop fail", "stop succeed"))
	r.execute(c)
	r.mayFollowHints()

	r.setHook(h, "stop start")
	h.isFaulty = false
	r.execute(&command{line: c.line})
	r.setHook(h, "")
	r.converge(original)
}

func (r *run) hangInHook() {
	r.hangDuringCommand(pick(r, "hang", "stop hang start", "hang fail", "stop hang fail"), 0)
}

func (r *run) hangBeyondLimit() {
	if r.chooses("the certificate expires") {
		r.hangUntilExpiry()
		return
	}
	r.hangDuringCommand("stop hang start", reloadLimit)
}

func (r *run) hangDuringCommand(actions string, duration time.Duration) {
	original := r.file
	h, c := r.prepareHook()
	h.isFaulty = true
	r.setHook(h, actions)
	c.meanwhile = func() {
		r.awaitHang(h)
		r.checkStatusAfter(h.hangingSince.Add(duration))
		r.endHang(h)
	}
	r.execute(c)
	r.followHints()
	r.converge(original)
}

// hangUntilExpiry lets the hook hang in omen-agent's own renewal, so that the certificate expires
// within reloadLimit. It uses the second host, where no other certificate reloads nginx.
func (r *run) hangUntilExpiry() {
	original, h := r.file, r.hosts[1]
	hooked := r.withHook(original, target{h.index, nginx})
	hooked.shortLived = hooked.hooked
	r.converge(hooked)
	expiry := r.observe().hosts[h].installed[nginx].NotAfter
	h.isFaulty = true
	r.setHook(h, "hang")
	r.checkStatusAfter(expiry.Add(-2 * time.Minute))
	r.awaitHang(h)
	r.checkStatusAfter(expiry)
	if r.observe().sites[h.server(nginx).sites[0]].err == nil {
		r.t.Fatal("the site's certificate has not expired, so this step has tested nothing")
	}
	r.endHang(h)
	r.converge(original)
}

func (r *run) awaitHang(h *host) {
	r.waitFor(h, "test -e /run/hook-hangs")
	h.hangingSince = time.Now()
}

func (r *run) endHang(h *host) {
	r.setHook(h, "")
	r.waitFor(h, "! test -e /run/hook-hangs")
	h.hangingSince = time.Time{}
}

// checkStatusAfter allows a further second, because certificates and reports have whole seconds.
func (r *run) checkStatusAfter(deadline time.Time) {
	wait.For(r.t, 2*reloadLimit, "the time "+deadline.String(), func() bool { return time.Since(deadline) > time.Second })
	r.checkStatus(r.observe())
}
