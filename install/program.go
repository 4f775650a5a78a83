// SPDX-License-Identifier: Apache-2.0

package install

import (
	"context"
	"crypto/x509"
	"errors"
	"slices"
	"strings"
	"syscall"
	"time"

	"funlab.casa/omen/install/account"
	"funlab.casa/omen/install/keylime"
	"funlab.casa/omen/install/probe"
	"funlab.casa/omen/install/service"
)

// program is a service of this host that reads certificates of the set.
type program struct {
	certificate string    // the name of the one that it serves
	reads       []*member // all that it reads
	profile     keylime.Profile
	controller  service.Controller
	address     string         // where it is asked; "" for nowhere
	action      string         // of profile General, else ""
	how         service.Reload // how it is reloaded
	credentials bool           // systemd hands it the files, by LoadCredential=
	runAs       string         // the user that it becomes by its own settings; "" for none
	before      observation
}

// observation is how a service was before anything changed.
type observation struct {
	status service.Status
	silent bool              // it did not listen at its address
	leaf   *x509.Certificate // that it presented; nil if no handshake succeeded
	served bool              // that was the installed one
}

// findProgram finds the service that serves a member.
func findProgram(ctx context.Context, s site, m *member) (p *program, err error) {
	c := m.item.Service
	p = &program{certificate: m.item.Name, profile: m.profile, address: c.Probe}
	spec := service.Spec{
		Root: s.Root, Unit: c.Unit, Units: m.profile.Units, Program: m.profile.Program, Port: probe.Port(c.Probe),
		Start: c.Start, User: c.User, Log: c.Log, PIDFile: c.PIDFile, Drops: m.profile.RunsAs, Masked: true,
	}
	switch {
	case !p.general():
		err = findKeylime(ctx, s, p, spec)
	case c.Action == ActNone || c.Action == "":
		p.action, p.controller = ActNone, service.Untouched{What: "what reads " + s.Set.Folder, Reader: userOfUnit(ctx, s, c.Unit)}
	default:
		spec.Reload = service.Reload{Command: c.Reload, Signal: c.Signal}
		p.action, p.how = c.Action, spec.Reload
		p.controller, err = service.Find(ctx, spec)
	}
	return p, explainUser(err)
}

// userOfUnit returns the user of a unit, or nil if it has no lasting one or is not known.
func userOfUnit(ctx context.Context, s site, name string) *account.Account {
	if name == "" {
		return nil
	}
	unit, err := service.Find(ctx, service.Spec{Root: s.Root, Unit: name})
	if err != nil {
		return nil
	}
	defer unit.Close()
	if service.HasDynamicUser(unit) {
		return nil
	}
	return new(unit.Account())
}

// credentialsOf reports whether systemd hands a service its files, and returns the action that loads
// new ones. systemd copies them at each start, but at a reload only with RefreshOnReload=.
func credentialsOf(ctx context.Context, set Set, p *program) (handed bool, action string) {
	paths, err := service.Credentials(ctx, p.controller)
	handed = err == nil && slices.ContainsFunc(paths, func(name string) bool {
		return strings.HasPrefix(name+"/", set.Folder+"/") || strings.HasPrefix(name+"/", set.realFolder()+"/")
	})
	if handed && p.action == ActReload && p.how.IsZero() && !service.RefreshesCredentials(ctx, p.controller) {
		return true, ActRestart
	}
	return handed, p.action
}

// askTime bounds one question to a service.
const askTime = 10 * time.Second

// observe finds out how a service is. It does not connect to a stopped one: a socket unit would
// start it, with the old files.
func observe(ctx context.Context, f *found, p *program) (o observation) {
	var err error
	if o.status, err = service.StatusOf(ctx, p.controller); err != nil {
		f.site.Log.Warn("cannot tell whether a service runs", "service", p.controller.Name(), "error", err)
	}
	if p.address == "" || o.stopped() {
		return o
	}
	ctx, cancel := context.WithTimeout(ctx, askTime)
	defer cancel()
	if p.general() {
		o.leaf, err = presentedBy(ctx, f, p)
	} else {
		err = probe.Listens(ctx, p.address)
	}
	o.silent = errors.Is(err, syscall.ECONNREFUSED)
	o.served = o.leaf != nil && f.current.ours && o.leaf.Equal(f.current.leaf(p.certificate))
	return o
}

// presentedBy returns the certificate that a service presents when it is asked for our name.
func presentedBy(ctx context.Context, f *found, p *program) (*x509.Certificate, error) {
	var like *x509.Certificate
	if own := f.current.leaf(p.certificate); own != nil && f.current.ours {
		switch err := probe.Served(ctx, p.target(f.current)); {
		case err == nil:
			return own, nil
		case probe.AnswerOf(err) == probe.Silent:
			return nil, err
		}
		like = own
	} else if f.general.fresh != nil {
		like = f.general.fresh.Leaf()
	}
	return probe.Presented(ctx, p.address, like)
}

// ran reports whether the service ran, as far as that is known.
func (o observation) ran() bool {
	return o.status.Activity == service.Running || o.status.Activity == service.Unknown && !o.silent
}

func (o observation) stopped() bool {
	return o.status.Activity == service.Stopped || o.status.Activity == service.Failed
}

func (p *program) general() bool { return p.profile.Name == General }

// byCommand reports whether agent.toml has a start command for the service, instead of a unit.
func (p *program) byCommand() bool {
	_, is := p.controller.(*service.Process)
	return is
}

// id tells the services of this host apart: by the unit, or by the whole reload command.
func (p *program) id() string {
	if _, reloadOnly := p.controller.(*service.Told); reloadOnly && len(p.how.Command) > 0 {
		return strings.Join(p.how.Command, " ")
	}
	return p.controller.Name()
}

// target says what the service has to present with a generation.
func (p *program) target(s snapshot) probe.Target {
	return probe.Target{Address: p.address, Leaf: s.leaf(p.certificate), Bundle: s.bundle()}
}

// programOf returns the service with a profile, or nil.
func programOf(programs []*program, profile string) *program {
	if at := slices.Index(profilesOf(programs), profile); at >= 0 {
		return programs[at]
	}
	return nil
}

func profilesOf(programs []*program) (names []string) {
	for _, p := range programs {
		names = append(names, p.profile.Name)
	}
	return names
}
