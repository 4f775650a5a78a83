// SPDX-License-Identifier: Apache-2.0

package bootpolicy

import "time"

// digestSet is a set of digests, each with the time until which some statement
// accepts it. Zero is never.
type digestSet map[string]time.Time

func (s digestSet) add(digest string, until time.Time) {
	if old, ok := s[digest]; ok {
		until = laterExpiry(old, until)
	}
	s[digest] = until
}

func (s digestSet) addPermanent(digests []string) {
	for _, d := range digests {
		s.add(d, time.Time{})
	}
}

// notMeasured stands for a key variable that an accepted machine did not measure. It
// is no digest, so no list can say it.
const notMeasured = "absent"

// allowList are the live baselines, turned into sets.
type allowList struct {
	entries    []*Entry // live
	expired    []*Entry
	pcrDigests digestSet            // PCR digests of lists and of the host
	keys       map[string]digestSet // by variable; none: no statement about it
	components digestSet
}

func (p *Policy) allowListAt(now time.Time) *allowList {
	l := &allowList{pcrDigests: digestSet{}, keys: map[string]digestSet{}, components: digestSet{}}
	for i := range p.Baselines {
		b := &p.Baselines[i]
		l.pcrDigests.addPermanent(b.PCRDigests)
		l.components.addPermanent(b.Components)
		for _, name := range keyNames {
			for _, d := range b.Keys[name] {
				l.addKey(name, d, time.Time{})
			}
		}
		for j := range b.Entries {
			l.addEntry(&b.Entries[j], now)
		}
	}
	l.pcrDigests.addPermanent(p.HostDigests)
	return l
}

// addEntry takes what a captured state says. One without a log says nothing about
// keys and components, one whose Secure Boot is unknown nothing about keys.
func (l *allowList) addEntry(e *Entry, now time.Time) {
	if !e.isActive(now) {
		l.expired = append(l.expired, e)
		return
	}
	l.entries = append(l.entries, e)
	if !e.State.Log {
		return
	}
	for _, c := range e.State.Components {
		l.components.add(c.Digest, e.Expires)
	}
	if !e.State.secureBootKnown() {
		return
	}
	for _, name := range keyNames {
		digest, ok := e.State.Keys[name]
		if !ok {
			digest = notMeasured
		}
		l.addKey(name, digest, e.Expires)
	}
}

func (l *allowList) addKey(name, digest string, until time.Time) {
	if l.keys[name] == nil {
		l.keys[name] = digestSet{}
	}
	l.keys[name].add(digest, until)
}
