// SPDX-License-Identifier: Apache-2.0

package join

import (
	"errors"
	"fmt"
	"strings"
	"testing"

	"funlab.casa/omen/internal/host/agent"
	"funlab.casa/omen/internal/shared/config"
	"funlab.casa/omen/internal/shared/settings"
	"funlab.casa/omen/internal/testutil/must"
	"funlab.casa/omen/internal/util/errhint"
)

const shopSettings = `profile.shop.service.unit = "shop.service"
profile.shop.files.directory = "/etc/shop"
certificate.shop.key = "file"
`

func newRequest(t *testing.T, programs, file, flags string) request {
	t.Helper()
	want := request{programs: strings.Fields(programs),
		Settings: must.Get(settings.Parse(file))(t)}
	for _, c := range certificatesOf(want.programs...) {
		want.edits = append(want.edits, certificateEdit(c))
	}
	for flag := range strings.FieldsSeq(flags) {
		switch name, value, _ := strings.Cut(flag, "="); name {
		case "prune":
			want.Prune = true
		case "force":
			want.Force = true
		case "remove":
			want.Remove = append(want.Remove, value)
		case "renew":
			want.Renew = append(want.Renew, value)
		case "root":
			want.changedRoots = append(want.changedRoots, value)
		}
	}
	return want
}

func describeChange(c *change, err error) string {
	if configErr, ok := errors.AsType[*config.Error](err); ok {
		return fmt.Sprint(err, ": ", configErr.Hint)
	} else if err != nil {
		return fmt.Sprint(err, ": ", errhint.Of(err))
	}
	return fmt.Sprintf("edit=%t unset=%d renew=%v vacate=%v remove=%v units=%v kept=%v", c.changesConfig, len(c.settings.Remove), c.renew, c.vacate, c.remove, c.units, c.kept)
}

func TestComputeChange(t *testing.T) {
	const all, withoutShop, nothing = "shop tls-client tenant", "tls-client tenant", "renew=[] vacate=[] remove=[] units=[]"
	shopIs := func(use error) func(*facts) { return func(f *facts) { f.use["shop"] = use } }
	running, presented := shopIs(agent.ErrMayBeInUse), shopIs(errors.New("presented"))
	edit := func(from, to string) func(*facts) {
		return func(f *facts) { f.text = strings.Replace(f.text, from, to, 1) }
	}
	outdated := func(f *facts) { f.outdated = []string{"shop"} }
	moved := strings.Replace(shopSettings, "/etc/shop", "/etc/moved", 1)
	renamed := strings.ReplaceAll(shopSettings, ".shop.", ".store.")
	otherService := strings.Replace(renamed, "shop.service", "store.service", 1)
	for name, tc := range map[string]struct {
		programs, file, flags string
		host                  func(*facts)
		want                  string
	}{
		"unchanged":           {all, shopSettings, "prune force", nil, "edit=false unset=0 " + nothing},
		"alarm":               {all, shopSettings + "alarm.command = ['/bin/true']", "", nil, "edit=true unset=0 " + nothing},
		"default value":       {all, shopSettings + "certificate.tls-client.key = 'sealed'", "", nil, nothing},
		"one certificate":     {all, shopSettings + "certificate.tls-client.key = 'file'", "", nil, "renew=[tls-client] vacate=[] remove=[] units=[]"},
		"seal":                {all, shopSettings + "seal.pcrs = [4]", "", nil, "renew=[shop tls-client tenant]"},
		"Keylime component":   {all + " registrar", shopSettings, "", nil, "renew=[tenant registrar]"},
		"new names":           {all, shopSettings, "renew=shop", nil, "renew=[shop] vacate=[] remove=[] units=[shop.service]"},
		"new root":            {all, shopSettings, "root=" + pkiRootName, nil, "renew=[shop tls-client tenant]"},
		"new root of clients": {all, shopSettings, "root=" + clientsRootName, nil, "renew=[tenant]"},
		"outdated":            {all, shopSettings, "", outdated, "renew=[shop]"},
		"outdated, unlisted":  {withoutShop, "", "", outdated, nothing},
		"key needs prune":     {all, "", "force", nil, "unset=0 " + nothing},
		"hand edit":           {all, shopSettings, "prune", edit(`"file"`, `"auto"`), `"omen apply --force web"`},
		"forced hand edit":    {all, shopSettings, "force", edit(`"file"`, `"auto"`), "renew=[shop]"},

		"unlisted keeps settings": {withoutShop, "", "prune", nil, "unset=0 " + nothing},
		"remove":                  {withoutShop, "", "prune remove=shop", nil, "unset=2 renew=[] vacate=[] remove=[shop]"},
		"remove, running":         {withoutShop, "", "prune remove=shop", running, "unset=0 " + nothing + " kept=map[shop:cannot tell"},
		"remove, unobserved":      {withoutShop, "", "prune remove=shop", func(f *facts) { clear(f.use) }, `"omen apply --prune --force web"`},
		"remove, forced":          {withoutShop, "", "prune force remove=shop", running, "remove=[shop]"},
		"remove, presented":       {withoutShop, "", "prune force remove=shop", presented, "unset=0 " + nothing},
		"kept is not renewed":     {withoutShop, "seal.pcrs = [4]", "prune remove=shop", presented, "renew=[tls-client tenant]"},
		"remove one of two":       {"tenant", "", "prune remove=shop remove=tls-client", running, "remove=[tls-client] "},
		"remove, own role":        {withoutShop, "", "prune remove=shop", edit(`key = "file"`, `role = "mine"`), nothing},
		"remove, own names":       {withoutShop, "", "prune remove=shop", edit(`key = "file"`, `common_name = "a.test"`), nothing},
		"remove, about to start":  {withoutShop + " store", "profile.store.service.unit = 'shop'", "prune remove=shop", nil, "renew=[store] vacate=[] remove=[]"},
		"replace Keylime's set":   {"shop tls-client registrar", shopSettings, "prune remove=tenant", nil, "vacate=[tenant] remove=[]"},

		"move":                     {all, moved, "prune", nil, "renew=[shop] vacate=[shop]"},
		"move needs prune":         {all, moved, "force", nil, `"omen apply --prune web"`},
		"move, running":            {all, moved, "prune", running, "cannot move"},
		"move, presented":          {all, moved, "prune force", presented, "cannot move"},
		"move names paths":         {all, moved, "", nil, "stop the service, replace /etc/shop with /etc/moved in its configuration"},
		"refused move names paths": {all, moved, "prune", presented, "replace /etc/shop with /etc/moved"},
		"move, no files":           {all, moved, "", func(f *facts) { f.installed = nil }, "renew=[shop] vacate=[]"},

		"rename":                   {withoutShop + " store", renamed, "prune remove=shop", presented, "unset=2 renew=[shop] vacate=[] remove=[]"},
		"rename with a new value":  {withoutShop + " store", strings.Replace(renamed, `"file"`, `"auto"`, 1), "prune remove=shop", presented, "renew=[shop]"},
		"rename needs prune":       {withoutShop + " store", renamed, "", nil, `"omen apply --prune web"`},
		"other usage":              {withoutShop + " app-client", strings.ReplaceAll(shopSettings, ".shop.", ".app-client."), "prune remove=shop", presented, "which shop still has"},
		"name is taken":            {all + " store", shopSettings, "", edit(`name = "shop"`, `name = "store"`), "already named store"},
		"other service":            {withoutShop + " store", otherService, "prune remove=shop", nil, "renew=[store] vacate=[shop]"},
		"other service, presented": {withoutShop + " store", otherService, "prune remove=shop", presented, "which shop still has: presented"},
	} {
		has := facts{host: "web", text: "[pki]\nanchor = '/root.pem'\n", resolve: config.ParseElsewhere}
		first := must.Get(computeChange(newRequest(t, all, shopSettings, ""), has))(t)
		has.record = first.settings.Record
		reformatted := strings.NewReplacer("\n", " # it's mine\r\n", "[certificate", "[ 'Certificate'").Replace(first.configText)
		for _, has.text = range []string{first.configText, strings.TrimSpace(reformatted)} {
			has.installed = first.renew
			has.use = map[string]error{"shop": nil, "tenant": nil, "tls-client": nil}
			if tc.host != nil {
				tc.host(&has)
			}
			c, err := computeChange(newRequest(t, tc.programs, tc.file, tc.flags), has)
			if got := describeChange(c, err); !strings.Contains(got, tc.want) {
				t.Errorf("%s: got %s, want %s", name, got, tc.want)
			}
			if err == nil && strings.Count(c.configText, "it's mine") != strings.Count(has.text, "it's mine") {
				t.Errorf("%s: comments were lost:\n%s", name, c.configText)
			}
		}
	}
}
