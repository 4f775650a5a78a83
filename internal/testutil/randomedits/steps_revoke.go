// SPDX-License-Identifier: Apache-2.0

package randomedits

// revokeHost revokes a host that still has valid certificates from earlier steps.
func (r *run) revokeHost() {
	if r.HasSystemd {
		next := r.nextFile()
		next.hasJob = pick(r, [2]bool{true, false}, [2]bool{false, true}, [2]bool{true, true})
		r.converge(next)
	}
	h := pick(r, r.hosts...)
	readmit := r.revoke(h)
	r.omen(readmit, "--yes", h.Name)
	r.followHints()
	r.converge(r.file, h.Name)
}

// loseHost moves a site and a whole certificate away from a host that keeps using them. It then
// revokes either host.
func (r *run) loseHost() {
	lost, other := r.hosts[r.file.www.host], r.hosts[1-r.file.www.host]
	next := r.file
	if !next.hasJob[lost.index] {
		next.hasJob = [2]bool{lost.index == 0, lost.index == 1}
		r.converge(next)
	}
	next = r.withWWWOn(next, other.index)
	next.hasJob = [2]bool{other.index == 0, other.index == 1}
	r.addSites(next)
	broken := next
	broken.isUnreachable[lost.index] = true
	r.must(lost.Shell, "systemctl stop omen-agent")
	lost.isLost = true
	lost.isFaulty = true
	r.apply(broken)

	revoked := pick(r, lost, lost, other)
	readmit := r.revoke(revoked)
	r.omen(readmit, "--yes", revoked.Name)
	lost.isLost = false
	r.mayFollowHints()
	if revoked == lost && readmit == "unban" {
		// Omen can prune the host's leftover certificate only after the host has enrolled and reported it.
		r.wantSuccess(r.apply(next, lost.Name))
	}
	r.converge(next, lost.Name, other.Name)
}

// revoke quarantines or removes a host, and returns the subcommand that admits the host again.
func (r *run) revoke(h *host) (readmit string) {
	h.isFaulty = true
	h.mayBeRefused = true
	if r.chooses("a quarantine with text output comes first") {
		r.omen("quarantine --yes --revoke", h.Name)
	}
	if r.chooses("the host is removed") {
		r.omen("remove --yes --revoke --json", h.Name)
		return "unban"
	}
	r.omen("quarantine --yes --revoke --json", h.Name)
	return "enable"
}
