// SPDX-License-Identifier: Apache-2.0

package join

import (
	"slices"

	"funlab.casa/omen/internal/shared/joindoc"
)

// warnAboutMove warns if the join would take this host from the fleet of another OpenBao. It does not refuse,
// because that is also how a host joins an OpenBao that was rebuilt at a new address.
func (j *Join) warnAboutMove(h *hostState, next *joindoc.Document) {
	history, err := h.readRootHistory()
	if err != nil || !history.isOtherServer(next) { // makePlan has reported the error if it matters
		return
	}
	j.Log.Warn("this join moves the host to another OpenBao, whose certificates the clients of its present fleet may refuse",
		"from", history.document.DescribeFleet(), "to", next.DescribeFleet())
}

// isOtherServer reports whether the host has joined a different OpenBao from that of next. A host follows a CA
// rotation without joining again, so its current roots count too.
func (history rootHistory) isOtherServer(next *joindoc.Document) bool {
	if history.document == nil || joindoc.SameServer(history.document, next) {
		return false
	}
	return !slices.ContainsFunc(history.currentRoots, next.HasRoot)
}

// isOtherFleet is like isOtherServer, but is also true for another namespace.
func (history rootHistory) isOtherFleet(next *joindoc.Document) bool {
	return history.isOtherServer(next) || !joindoc.SameNamespace(history.document.Namespace, next.Namespace)
}
