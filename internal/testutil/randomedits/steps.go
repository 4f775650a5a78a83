// SPDX-License-Identifier: Apache-2.0

package randomedits

// nextFile returns a random edit of the applied file, and prepares the servers for its names.
func (r *run) nextFile() file {
	next := r.file.edited(r.random)
	r.addSites(next)
	return next
}

// mayFollowHints follows the hints in half of the cases, because they often repair a host that the
// next apply must also be able to repair.
func (r *run) mayFollowHints() {
	if r.chooses("the operator follows the hints") {
		r.followHints()
	}
}

func (r *run) cutOffHost() {
	next := r.nextFile()
	broken := next
	broken.isUnreachable[0] = true
	r.hosts[0].isFaulty = true
	r.apply(broken)
	r.mayFollowHints()
	r.converge(pick(r, r.file, next))
}

func (r *run) editByHand() {
	h, next := r.hosts[0], r.nextFile()
	h.isFaulty = true
	r.must(h.Shell, "sed -i s/from-fleet/by-hand/ "+agentConfig+" && omen-agent report")
	r.wantOutput(r.apply(next), "a hand edit conflicts", unchanged, "omen apply --force "+h.Name)
	r.converge(next, "--force", h.Name)
}

func (r *run) reformatFile() {
	r.must(r.hosts[0].Shell, `sed -i -e '/^#/d; s/\r$//; s/ = /=/; s/^\[alarm\]/[ "Alarm" ]/; s/$/\r/' `+agentConfig+" && truncate -s -2 "+agentConfig)
	r.converge(r.nextFile())
}

func (r *run) pruneService() {
	h, next := r.hosts[0], r.nextFile()
	broken := next
	broken.blogServer = ""
	h.isFaulty = true
	r.wantOutput(r.apply(broken, "--force", h.Name), "still presents it")
	r.mayFollowHints()
	r.converge(next)
}

// gainBeforeLoginKey adds names and secrets together with a login key, which Omen cannot read at first.
func (r *run) gainBeforeLoginKey() {
	original := r.file
	keyless := original
	keyless.loginKey = "false" // the default key would refuse every login that could show an early gain
	r.converge(keyless)
	r.hosts[0].isFaulty = true
	gains := original.withExtras()
	gains.loginKey = "true"
	r.wantOutput(r.apply(gains, "--no-ssh"), "until its login key is recorded")
	cutOff := gains
	cutOff.isUnreachable[0] = true
	r.apply(cutOff)
	r.addSites(gains)
	r.wantOutput(r.apply(gains), "logins now need the login key")
	// The observer has just tried a login without that key, of which "omen status" warns until the key is replaced.
	r.must(r.hosts[0].Shell, "rm /etc/omen-agent/login.key")
	r.must(r.Operator, "omen apply --yes "+r.hosts[0].Name)
	r.converge(original)
}
