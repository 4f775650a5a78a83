// SPDX-License-Identifier: Apache-2.0

package inventory

import (
	"cmp"
	"encoding/base64"
	"errors"
	"maps"
	"net/netip"
	"slices"
	"strings"

	"funlab.casa/omen/attest"
	"funlab.casa/omen/attest/verify"
	"funlab.casa/omen/internal/operator/fleet"
	"funlab.casa/omen/internal/shared/program"
	"funlab.casa/omen/internal/util/pemutil"
)

// MaxSize is how long a list can be.
const MaxSize = 16 << 20

// List reads the list that errors call by this name. A host with a faulty row is left out, with a
// remark. If no host remains, the error is a *fleet.Error.
func List(file string, text []byte, wish Wish) (*Found, error) {
	s, wrong := readSheet(text)
	if wrong != nil {
		return nil, &fleet.Error{File: file, Faults: []fleet.Fault{*wrong}}
	}
	r := &reader{wish: wish, found: new(Found), hosts: map[string]*Host{}, full: map[string]string{}}
	if r.read(s); len(r.hosts)+len(r.faults) == 0 {
		r.fault(row{}, "the list is empty", "")
	}
	if len(r.found.Hosts) == 0 {
		return nil, &fleet.Error{File: file, Faults: r.faults}
	}
	for _, fault := range slices.Concat(s.gaps, r.faults) {
		r.found.LeftOut++
		r.found.remark("left out: %v", &fleet.Error{File: file, Faults: []fleet.Fault{fault}})
	}
	r.found.sayShared()
	return r.found, nil
}

func readSheet(content []byte) (*sheet, *fleet.Fault) {
	if len(content) > MaxSize {
		return nil, &fleet.Fault{What: "longer than 16 MiB", Remedy: "remove columns, or split the list"}
	}
	text := strings.TrimSpace(string(pemutil.Unmarked(content)))
	if strings.HasPrefix(text, "[") || strings.HasPrefix(text, "{") {
		return readJSON(text)
	}
	return readTable(text)
}

// read finds the hosts whose rows have no fault.
func (r *reader) read(s *sheet) {
	var unused []string
	if r.columns, unused = columnsOf(s.titles); len(unused) > 0 {
		r.found.remark("ignored columns: %s", strings.Join(unused, ", "))
	}
	s.dropTemplates(r.columns)
	faulty, rows := map[*Host]bool{}, map[*Host]row{}
	for _, w := range s.rows {
		before := len(r.faults)
		h := r.row(w)
		faulty[h], rows[h] = faulty[h] || len(r.faults) > before, w
	}
	owners := map[attest.TPMID]*Host{}
	for _, name := range slices.Sorted(maps.Keys(r.hosts)) {
		h := r.hosts[name]
		if other := owners[h.TPM]; other != nil && h.TPM != "" {
			r.fault(rows[h], "host "+name+" has the same TPM as host "+other.Name, "check both machines: omen-agent identity")
			faulty[h], faulty[other] = true, true
		}
		owners[h.TPM], r.found.Hosts = h, append(r.found.Hosts, h)
	}
	r.found.Hosts = slices.DeleteFunc(r.found.Hosts, func(h *Host) bool { return faulty[h] || !r.valid(rows[h], h) })
}

// valid reports whether a fleet file can have this host. What it cannot have is a fault of the row.
func (r *reader) valid(w row, h *Host) bool {
	alone := Found{Servers: []string{"https://bao.example.test"}, Hosts: []*Host{h}}
	_, err := fleet.Parse("", []byte(alone.Text()))
	if invalid, is := errors.AsType[*fleet.Error](err); is {
		for _, f := range invalid.Faults {
			r.fault(w, f.What, f.Remedy)
		}
	}
	return err == nil
}

// reader makes hosts of rows.
type reader struct {
	wish    Wish
	columns []column
	found   *Found
	hosts   map[string]*Host
	full    map[string]string // the name in DNS by which a host was listed
	faults  []fleet.Fault
}

func (r *reader) fault(w row, what, remedy string) {
	r.faults = append(r.faults, fleet.Fault{Line: w.line, What: w.place + what, Remedy: remedy})
}

// row reads a row, and returns its host. A host may have several.
func (r *reader) row(w row) *Host {
	if w.broken {
		r.fault(w, "a quote is not closed, or text follows it", `enclose the cell in quotes, and write a quote inside it as ""`)
	}
	said := map[column][]string{}
	for i, cell := range w.cells {
		if i < len(r.columns) && r.columns[i] != noColumn {
			said[r.columns[i]] = cell
		}
	}
	if len(slices.Concat(slices.Collect(maps.Values(said))...)) == 0 {
		return nil
	}
	h := r.host(w, said[hostColumn])
	if h == nil {
		return nil
	}
	r.address(w, h, said[addressColumn])
	r.ssh(h, said)
	r.tpm(w, h, cmp.Or(first(said[tpmColumn]), r.certified(w, first(said[ekColumn]))))
	r.programs(w, h, said)
	return h
}

// host is the one that a row is about: by one label, which a name in DNS begins with.
func (r *reader) host(w row, cell []string) *Host {
	if len(cell) != 1 {
		r.fault(w, "the host name is missing", "add a column host with the name of each machine")
		return nil
	}
	full := strings.TrimSuffix(strings.ToLower(cell[0]), ".")
	name, _, qualified := strings.Cut(full, ".")
	if _, err := netip.ParseAddr(full); err == nil || attest.CheckHostName(name) != nil {
		r.fault(w, quoted(cell[0])+" is not a host name", "use 1 to 63 characters of a-z, 0-9 and -, such as web3, or a DNS "+
			"name, such as web3.example.test")
		return nil
	}
	if !qualified {
		full = r.qualified(name)
		qualified = full != name
	}
	if other := r.full[name]; qualified && other != "" && other != full {
		r.fault(w, full+" and "+other+" would both be host "+name, "give one of them another name in the column host, and "+
			"its DNS name in a column names")
	}
	if qualified {
		r.full[name] = full
	}
	if r.hosts[name] == nil {
		r.hosts[name] = &Host{Name: name}
	}
	return r.hosts[name]
}

// qualified is a name of one label in the domain that was wished for.
func (r *reader) qualified(label string) string {
	return strings.TrimSuffix(label+"."+strings.ToLower(strings.Trim(r.wish.Domain, ".")), ".")
}

// address takes the first address of a host. An interface's has the length of its network
// behind it.
func (r *reader) address(w row, h *Host, cell []string) {
	all := wordsOf(cell)
	for i, word := range all {
		if prefix, err := netip.ParsePrefix(word); err == nil {
			word = prefix.Addr().String()
		}
		address, wrong := fleet.Literal(word)
		if wrong != "" {
			r.fault(w, "the address "+quoted(word)+" "+wrong, "use one IP address or DNS name")
			return
		}
		all[i] = address
	}
	if len(all) == 0 {
		return
	}
	if h.Address == "" {
		h.Address = all[0]
	}
	if more := slices.DeleteFunc(all, func(a string) bool { return a == h.Address }); len(more) > 0 {
		r.found.remark("%s: using %s as the address, not %s", h.Name, h.Address, strings.Join(more, ", "))
	}
}

func (r *reader) ssh(h *Host, said map[column][]string) {
	if user := first(said[userColumn]); user != "root" {
		h.SSHUser = cmp.Or(user, h.SSHUser)
	}
	if port := strings.TrimSuffix(first(said[portColumn]), ".0"); port != "" && port != "22" {
		at := cmp.Or(h.Address, h.Name)
		if strings.Contains(at, ":") {
			at = "[" + at + "]"
		}
		h.SSH = at + ":" + port
	}
}

func (r *reader) tpm(w row, h *Host, text string) {
	switch id := fleet.ParseTPM(text); {
	case text == "":
	case id == "":
		r.fault(w, quoted(text)+" is not a TPM ID", "use sha256- followed by 64 hex digits, as omen-agent identity shows on the host")
	case h.TPM != "" && h.TPM != id:
		r.fault(w, "host "+h.Name+" is listed above with another TPM", "keep only the current one")
	default:
		h.TPM = id
	}
}

// certified is the TPM ID of an endorsement key by its certificate, in PEM or base64, as
// Keylime's registrar has it, which calls a TPM in software "emulator".
func (r *reader) certified(w row, text string) string {
	if text == "" || text == "emulator" {
		return ""
	}
	id, err := tpmOf(text)
	if err != nil {
		r.fault(w, "cannot read its EK certificate: "+err.Error(), "use PEM or base64, or add a column tpm with the TPM "+
			"ID that omen-agent identity shows on the host")
	}
	return string(id)
}

func tpmOf(text string) (attest.TPMID, error) {
	if der, err := base64.StdEncoding.DecodeString(text); err == nil {
		return verify.CertificateTPM(der)
	}
	blocks, err := pemutil.Blocks([]byte(text))
	if err != nil {
		return "", err
	}
	return verify.CertificateTPM(blocks[0])
}

// programs gives the names of a row to the programs of that row, or to the one that was
// wished for, or to none yet.
func (r *reader) programs(w row, h *Host, said map[column][]string) {
	names := r.names(w, said[namesColumn])
	if full := r.full[h.Name]; len(names) == 0 && full != "" {
		names = []string{full}
	}
	words := programsIn(strings.Join(said[programColumn], " "))
	for _, word := range program.Words() {
		cell := said[column(word)]
		switch strings.ToLower(first(cell)) {
		case "", "no", "false", "0":
		case "yes", "true", "1", "x", "✓":
			words = append(words, word)
		default:
			h.add(word, r.names(w, cell)...)
		}
	}
	if len(words) == 0 && len(h.Names) == 0 {
		words = []string{r.wish.Program}
	}
	for _, word := range words {
		h.add(word, names...)
	}
}

func (r *reader) names(w row, cell []string) []string {
	var names []string
	for _, word := range wordsOf(cell) {
		name, wrong := fleet.Literal(strings.TrimSuffix(word, "."))
		if wrong != "" {
			r.fault(w, quoted(word)+" "+wrong, "use literal DNS names and IP addresses")
			continue
		}
		if _, err := netip.ParseAddr(name); err != nil && !strings.Contains(name, ".") {
			if name = r.qualified(name); !strings.Contains(name, ".") {
				r.fault(w, quoted(word)+" has no domain", "use its DNS name, or add --domain example.test")
			}
		}
		names = append(names, name)
	}
	return names
}

// wordsOf are the items of a cell: a blank, a comma or a semicolon parts two.
func wordsOf(cell []string) []string {
	words := strings.FieldsFunc(strings.Join(cell, " "), func(r rune) bool { return strings.ContainsRune(" ,;|\n\t\u00a0", r) })
	return slices.DeleteFunc(words, func(word string) bool { return len(partsOf(word)) == 0 }) // as in a / b
}

func first(cell []string) string {
	if len(cell) == 0 {
		return ""
	}
	return cell[0]
}
