// SPDX-License-Identifier: Apache-2.0

package randomedits

import "slices"

// wwwTargets returns the certificates between which the name www moves.
func wwwTargets() []target { return []target{{0, nginx}, {0, apps}, {0, shop}, {1, nginx}} }

func appsAlternatives() [][]string {
	return [][]string{{"wiki.apps", "git.apps"}, {"*.apps"}, {"*.apps", "wiki.apps"}}
}

// withWWWOn moves the name www to another certificate, on the given host.
func (r *run) withWWWOn(f file, host int) file {
	f.www = pick(r, slices.DeleteFunc(wwwTargets(), func(t target) bool { return t.host != host || t == f.www })...)
	return f
}

func (r *run) moveNameToOtherHost() {
	next := r.withWWWOn(r.nextFile(), 1-r.file.www.host)
	if r.chooses("one host is unreachable at first") {
		broken := next
		broken.isUnreachable[pick(r, 0, 1)] = true
		r.addSites(broken)
		r.setFaulty(true)
		r.apply(broken)
		r.mayFollowHints()
		next = pick(r, next, r.file)
	}
	r.converge(next)
}

// moveNameWithinHost applies the file before it points the site at the other certificate.
func (r *run) moveNameWithinHost() {
	if r.file.www.host != 0 {
		r.converge(r.withWWWOn(r.file, 0))
	}
	r.applyBeforeSites(r.hosts[0], r.withWWWOn(r.nextFile(), 0))
}

func (r *run) addNameBeforeSite() {
	original, next := r.file, r.file
	t, s := r.pickTarget()
	next.newFirstName = t
	s.hasOtherDefault = true
	r.reconfigure(s)
	r.applyBeforeSites(s.host, next)
	r.converge(original)
}

func (r *run) applyBeforeSites(h *host, f file) {
	h.isFaulty = true
	r.apply(f)
	r.followHints()
	r.setSites(f)
	r.checkStatus(r.observe())
	r.converge(f)
}

func (r *run) changeWildcards() {
	h, next := r.hosts[0], r.nextFile()
	s := h.server(nginx)
	s.hasOtherDefault = r.chooses("the default server has another certificate")
	r.reconfigure(s)
	next.appsNames = pick(r, appsAlternatives()[1:]...)
	next.hasWildcard = r.chooses("the host's own certificate gets a wildcard")
	r.converge(next)
	r.omen("renew", h.Name)
	if r.chooses("the wildcards are pruned") {
		next.appsNames = appsAlternatives()[0]
		next.hasWildcard = false
		r.converge(next)
	}
}
