// SPDX-License-Identifier: Apache-2.0

package config

import (
	"bytes"
	"cmp"
	"errors"
	"io/fs"
	"os"
	"path/filepath"
	"reflect"
	"regexp"
	"slices"
	"strings"

	"github.com/BurntSushi/toml"

	"funlab.casa/omen/install/keylime"
	"funlab.casa/omen/install/unitfile"
	"funlab.casa/omen/internal/shared/program"
	"funlab.casa/omen/internal/util/errhint"
	"funlab.casa/omen/internal/util/safefs"
)

// ProgramsFolder is where a host describes programs of its own, beside agent.toml.
const ProgramsFolder = "programs"

// A Program is what a host has to know of one: a data file with keys of [[certificate]]. Of a
// list the first entry counts that this host has, else the last.
type Program struct {
	Add       Names  `toml:"add"`        // where to add lines to the program's own configuration, then the lines
	NotServed string `toml:"not_served"` // the remedy if the program keeps presenting another certificate
	Key       Names  `toml:"key"`
	Files     struct {
		Files
		Folder Names `toml:"folder"`
		Owner  Names `toml:"owner"`
	} `toml:"files"`
	Service struct {
		Service
		Unit Names `toml:"unit"`
	} `toml:"service"`

	File string `toml:"-"` // of the host; "": it is built in
	Text []byte `toml:"-"`

	supplied supplied // to the certificate that uses this profile
}

// FindProgram returns what the host with this agent.toml knows of a program: its own data file
// replaces one that is built in.
func FindProgram(agentFile, word string) (*Program, error) {
	if p, can := program.Find(word); !can || p.Certificates[0].Keylime {
		return nil, unknownProgram(agentFile, word)
	}
	path := programFile(agentFile, word)
	text, err := readTrusted(path)
	switch {
	case err == nil:
		return parseProgram(path, text)
	case !errors.Is(err, fs.ErrNotExist):
		return nil, err
	}
	if text = program.Data(word); text == nil {
		return nil, unknownProgram(agentFile, word)
	}
	return parseProgram("", text)
}

func programFile(agentFile, word string) string {
	return filepath.Join(filepath.Dir(agentFile), ProgramsFolder, word+".toml")
}

func parseProgram(path string, text []byte) (*Program, error) {
	text = bytes.ReplaceAll(text, []byte("\r\n"), []byte("\n")) // lines of add are pasted as they stand
	p := &Program{File: path, Text: text}
	meta, err := toml.Decode(string(text), p)
	if err != nil {
		return nil, syntaxError(path, err)
	}
	if unknown := meta.Undecoded(); len(unknown) > 0 {
		return nil, unknownKey(path, text, unknown[0])
	}
	if len(meta.Keys()) == 0 {
		return nil, &Error{File: path, Err: errors.New("it is empty"), Hint: "omen-agent programs nginx prints an example"}
	}
	return p, nil
}

// ErrUnknownProgram is said of a word that stands for nothing on this host.
var ErrUnknownProgram = errors.New("this host does not know the program")

// unknownProgram returns an error that suggests a similar word, or where to describe the program.
func unknownProgram(agentFile, word string) error {
	profiles := append(program.Words(), General, program.Trust, program.TrustAnyName)
	for _, p := range keylime.Profiles() {
		profiles = append(profiles, p.Name)
	}
	meant := program.Meant(word, profiles)
	if slices.Contains(profiles, "keylime-"+word) {
		meant = "keylime-" + word
	}
	hint := "describe it in " + programFile(agentFile, word) + ", then run the command again. omen-agent programs nginx prints an example"
	if meant != "" {
		hint = "did you mean " + meant + "?"
	} else if _, can := program.Find(word); !can {
		hint = errhint.Of(program.Check(word))
	}
	return errhint.Errorf(hint, "%w %s", ErrUnknownProgram, word)
}

// ProgramWords are the programs that the host with this agent.toml knows: all that are built in,
// and all that have a data file.
func ProgramWords(agentFile string) []string {
	files, _ := filepath.Glob(programFile(agentFile, "*")) // the pattern is one
	words := program.Words()
	for _, file := range files {
		words = append(words, strings.TrimSuffix(filepath.Base(file), ".toml"))
	}
	return program.Sorted(words)
}

// spellOut replaces a program's word by profile general with that program's keys. Keys in
// agent.toml take precedence.
func (c *Certificate) spellOut(agentFile string) {
	if _, ofKeylime := keylime.Find(c.Profile); ofKeylime || c.Profile == General || c.Profile == "" {
		return
	}
	if c.isTrust() && !host("").has(programFile(agentFile, c.Profile)) { // a host may have had a program of that name before
		c.unknown = c.onlyNamed()
		return
	}
	if c.program, c.unknown = FindProgram(agentFile, c.Profile); c.unknown != nil {
		return
	}
	known, _ := program.ByProfile(c.Profile)
	c.Profile, c.word = General, c.Profile
	setDefault(&c.ForUsage, known.Usage)
	own := *c
	c.complete(c.program.on(""))
	c.program.supplied = suppliedTo(&own, c)
}

// onlyNamed refuses any other key in the table of the system's store, and any other name.
func (c *Certificate) onlyNamed() error {
	if reflect.DeepEqual(*c, Certificate{Name: program.Trust, Profile: c.Profile}) {
		return nil
	}
	return errhint.Errorf(`use name = "trust" and profile, and remove the other lines: the roots are those of anchor in [pki]`,
		"profile %s has a fixed name, and no other keys", c.Profile)
}

// complete gives a certificate the keys of its program that agent.toml does not say.
func (c *Certificate) complete(p Certificate) {
	setDefault(&p.Files.Folder, "/etc/ssl/omen/{name}")
	setDefault(&c.Key, p.Key)
	supply(&c.Files, p.Files, strings.NewReplacer("{name}", c.Name))
	defaults := p.Service.defaultsFor(c.Service, c.ForUsage)
	setDefault(&c.Service.Unit, c.filler().Replace(defaults.Unit)) // first, since reload can refer to it
	supply(&c.Service, defaults, c.filler())
	if s := c.Service; s.Unit != "" || len(s.Start) > 0 || len(s.Reload) > 0 || s.Signal != "" {
		setDefault(&c.Service.Action, Reload)
	}
}

// defaultsFor returns the defaults that fit the keys in agent.toml. A start, reload or signal there
// replaces the program's whole way of reloading, and a client has no probe.
func (s Service) defaultsFor(own Service, usage string) Service {
	if usage == Client {
		s.Probe = ""
	}
	if len(own.Start) > 0 || len(own.Reload) > 0 || own.Signal != "" {
		return Service{Probe: s.Probe}
	}
	if own.Action != "" && own.Action != Reload {
		s.Reload, s.Signal = nil, ""
	}
	return s
}

// supply gives a table the keys that it lacks, with what stands for {name} and the like filled in.
func supply[T any](table *T, defaults T, fill *strings.Replacer) {
	to, from := reflect.ValueOf(table).Elem(), reflect.ValueOf(defaults)
	for i := range to.NumField() {
		if !to.Field(i).IsZero() {
			continue
		}
		switch value := from.Field(i).Interface().(type) {
		case string:
			to.Field(i).SetString(fill.Replace(value))
		case []string:
			filled := slices.Clone(value)
			for j := range filled {
				filled[j] = fill.Replace(filled[j])
			}
			to.Field(i).Set(reflect.ValueOf(filled))
		}
	}
}

// filler fills in what a data file cannot know.
func (c *Certificate) filler() *strings.Replacer {
	return strings.NewReplacer("{folder}", c.Files.Folder, "{combined}", c.Files.Combined, "{name}", c.Name, "{unit}", c.Service.Unit, "{agent}", agentPath())
}

// agentPath returns the path of this program, or where the packages install it if that is unknown.
func agentPath() string {
	path, err := os.Executable()
	if err != nil {
		return "/usr/bin/omen-agent"
	}
	return path
}

// ProfileName returns the profile as written in agent.toml, where Profile has general for a word.
func (c *Certificate) ProfileName() string { return cmp.Or(c.word, c.Profile) }

// IsBuiltIn reports whether the program is one that was tried with omen-agent.
func (c *Certificate) IsBuiltIn() bool { return c.program != nil && c.program.File == "" }

// ProgramFile is the data file of this host that describes the program, "" for none.
func (c *Certificate) ProgramFile() string {
	if c.program == nil {
		return ""
	}
	return c.program.File
}

// Advice returns what to do if the program does not present its certificate yet, "" if that is unknown.
func (c *Certificate) Advice() string { return cmp.Or(c.LinesToAdd(), c.NotServedHint()) }

// LinesToAdd returns the lines that the program's own configuration needs, "" if they are unknown.
func (c *Certificate) LinesToAdd() string {
	if c.program == nil || len(c.program.Add) == 0 {
		return ""
	}
	return c.fillHint("add " + host("").pick(c.program.Add, always))
}

// NotServedHint returns the profile's remedy for a program that presents another certificate, or "".
func (c *Certificate) NotServedHint() string {
	if c.program == nil {
		return ""
	}
	return c.fillHint(c.program.NotServed)
}

// fillHint fills in the placeholders of a text from a data file.
func (c *Certificate) fillHint(text string) string {
	if c.Service.Unit == "" {
		text = strings.NewReplacer("systemctl reload {unit}", "reload the program", "systemctl restart {unit}", "restart the program", "{unit}", "its unit").Replace(text)
	}
	return c.filler().Replace(strings.TrimSpace(text))
}

// on returns what a program's data file says of the host below root, which is "" for this one.
func (p *Program) on(root string) Certificate {
	h := host(root)
	c := Certificate{Files: p.Files.Files, Service: p.Service.Service}
	c.Key = h.pick(p.Key, always)
	c.Files.Folder = h.pick(p.Files.Folder, func(folder string) bool { return h.has(filepath.Dir(folder)) })
	c.Files.Owner = h.pick(p.Files.Owner, h.hasUser)
	c.Service.Unit = h.pick(p.Service.Unit, h.hasUnit)
	c.tidy()
	return c
}

// A host is the root folder of one.
type host string

func always(string) bool { return true }

// pick returns the first entry of a list that the host has, else the last.
func (h host) pick(list Names, has func(entry string) bool) string {
	for _, entry := range list {
		if filled, conditional, met := h.fill(entry); met && (conditional || has(filled)) {
			return filled
		}
	}
	if len(list) == 0 {
		return ""
	}
	return list[len(list)-1]
}

// pathIn is a path in braces, which may be a pattern.
var pathIn = regexp.MustCompile(`\{(/[^{}]*)\}`)

// fill looks for the path in braces that an entry may have. Exactly one must be there, and the
// parts of it that the pattern leaves open take the place of the braces, joined by a hyphen.
func (h host) fill(entry string) (filled string, conditional, met bool) {
	braces := pathIn.FindStringSubmatch(entry)
	if braces == nil {
		return entry, false, true
	}
	found, err := filepath.Glob(string(h) + braces[1])
	if err != nil || len(found) != 1 {
		return "", true, false
	}
	var open []string
	parts := strings.Split(strings.TrimPrefix(found[0], string(h)), "/")
	for i, part := range strings.Split(braces[1], "/") {
		if strings.Contains(part, "*") {
			open = append(open, parts[i])
		}
	}
	filled = strings.Replace(entry, braces[0], strings.Join(open, "-"), 1)
	return filled, true, len(open) == 0 || unitName.MatchString(filled)
}

func (h host) has(path string) bool {
	_, err := os.Stat(string(h) + path)
	return err == nil
}

// hasUnit reports whether there is a file of a unit, or of the template of an instance.
func (h host) hasUnit(name string) bool {
	tidyUnit(&name)
	if slices.ContainsFunc(unitfile.Folders, func(folder string) bool { return h.has(folder + "/" + name) }) {
		return true
	}
	template, _ := unitfile.Template(name)
	return template != "" && h.hasUnit(template)
}

// maxPasswd bounds /etc/passwd, in bytes.
const maxPasswd = 16 << 20

// hasUser reports whether /etc/passwd has a user, of "user" or "user:group": packages add theirs
// there.
func (h host) hasUser(owner string) bool {
	text, err := safefs.ReadFile(string(h)+"/etc/passwd", maxPasswd)
	name, _, _ := strings.Cut(owner, ":")
	return err == nil && strings.Contains("\n"+string(text), "\n"+name+":")
}
