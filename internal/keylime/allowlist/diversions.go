// SPDX-License-Identifier: Apache-2.0

package allowlist

// A Diversion is a host's claim that it has the program From at To, unless that program belongs to the package By.
type Diversion struct{ From, To, By string }

// Diversions holds a host's diversions, by the logged path of their origin.
type Diversions map[string][]Diversion

// Add records a diversion. It ignores one that would give a program the path of a tool with exclusions.
func (d Diversions) Add(diversion Diversion) {
	if _, isTool := toolExcludes[LoggedPath(diversion.To)]; isTool {
		return
	}
	from := LoggedPath(diversion.From)
	d[from] = append(d[from], diversion)
}

// OnHost returns what a host's policy needs for the named package, which has the programs l. It does not change l.
func (l List) OnHost(name string, diversions Diversions) List {
	diverted := List{}
	for e := range l {
		for _, d := range diversions[e.Path] {
			if d.By != name {
				_ = diverted.insert(Entry{Path: LoggedPath(d.To), Digest: e.Digest}) // no policy can allow a path that insert rejects
			}
		}
	}
	return l.WithEmptyMemory().WithClones().with(diverted)
}
