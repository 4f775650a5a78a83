// SPDX-License-Identifier: Apache-2.0

package bootpolicy

import "time"

// digestSet maps each accepted digest to the time at which it stops being accepted. The zero time
// means that it never expires.
type digestSet map[string]time.Time

// add makes the set accept digest until the given time. It never shortens an existing expiry time.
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

// notMeasuredDigest is the placeholder digest for a Secure Boot key variable that a baseline entry did
// not measure. It is not valid hex, so it cannot appear in an operator's list.
const notMeasuredDigest = "absent"

// allowList is the union of a policy's baselines at one point in time, organized for lookups.
type allowList struct {
	entries    []*Entry // entries that have not expired
	expired    []*Entry
	pcrDigests digestSet            // digests listed in baselines and Policy.HostDigests
	keys       map[string]digestSet // keyed by UEFI variable name; unlisted variables are not checked
	components digestSet
}

func (p *Policy) allowListAt(now time.Time) *allowList {
	l := &allowList{pcrDigests: digestSet{}, keys: map[string]digestSet{}, components: digestSet{}}
	for i := range p.Baselines {
		b := &p.Baselines[i]
		l.pcrDigests.addPermanent(b.PCRDigests)
		l.components.addPermanent(b.Components)
		for _, name := range keyVariableNames {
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

// addEntry adds the values of a baseline entry to the allow list, or records that the entry has
// expired. An entry without an event log adds neither Secure Boot keys nor components. An entry
// whose Secure Boot state is unknown adds no Secure Boot keys.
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
	if !e.State.keysKnown() {
		return
	}
	for _, name := range keyVariableNames {
		digest, ok := e.State.Keys[name]
		if !ok {
			digest = notMeasuredDigest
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

// findEntry reports whether the state of an active entry matches, and when the last such entry expires.
func (l *allowList) findEntry(matches func(*State) bool) (until time.Time, found bool) {
	for _, e := range l.entries {
		switch {
		case !matches(&e.State):
		case found:
			until = laterExpiry(until, e.Expires)
		default:
			until = e.Expires
			found = true
		}
	}
	return until, found
}
