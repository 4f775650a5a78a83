// SPDX-License-Identifier: Apache-2.0

package randomedits

// stopServer stops a server on purpose, which is no fault.
func (r *run) stopServer() {
	_, s := r.pickTarget()
	r.stop(s)
	r.omen("renew", s.host.Name)
	r.start(s)
	r.converge(r.nextFile())
}

// presentWrongCertificate breaks the sites of a running server without any of Omen's commands.
func (r *run) presentWrongCertificate() {
	h := r.hosts[0]
	s := h.server(shop)
	h.isFaulty = true
	s.hasWrongFiles = true
	r.reconfigure(s)
	broken := r.observe()
	if broken.sites[s.sites[0]].err == nil {
		r.t.Fatal("the site still works, so this step would test nothing")
	}
	r.checkStatus(broken)

	s.hasWrongFiles = false
	r.reconfigure(s)
	h.isFaulty = false
	r.checkStatus(r.observe())
}

// replaceServer moves the blog's name and port to another server, in one edit.
func (r *run) replaceServer() {
	h, next := r.hosts[0], r.file
	next.blogServer = map[string]string{blog: store, store: blog}[r.file.blogServer]
	predecessor := h.server(r.file.blogServer)
	successor := r.installServer(h, next.blogServer, next)
	r.setTypo(successor, r.chooses("the successor has a typo"))
	if r.chooses("the predecessor is stopped first") {
		r.stop(predecessor)
	}
	if successor.hasTypo || !predecessor.isStopped {
		h.isFaulty = true
		r.apply(next)
		r.mayFollowHints()
		if r.chooses("the operator gives up") {
			r.uninstallServer(successor)
			r.start(predecessor)
			r.converge(r.file, "--force", h.Name)
			return
		}
		r.setTypo(successor, false)
		r.stop(predecessor)
	}
	r.converge(next)
	r.uninstallServer(predecessor)
}

func (r *run) breakConfiguration() {
	t, s := r.pickTarget()
	line := "omen renew " + s.host.Name
	if r.chooses("an apply finds the typo") {
		next := r.file
		next.newFirstName = t
		r.addSites(next)
		r.writeFile(next)
		line = applyLine + " " + s.host.Name
	}
	s.host.isFaulty = true
	r.setTypo(s, true)
	c := r.execute(&command{line: line})
	r.followHints()

	r.setTypo(s, false)
	s.host.isFaulty = false
	if c.after.servers[s].hasFailed {
		line = applyLine + " " + s.host.Name // repairs a failed service
	}
	r.execute(&command{line: line})
	r.converge(r.file)
}
