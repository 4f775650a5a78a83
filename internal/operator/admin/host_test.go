// SPDX-License-Identifier: Apache-2.0

package admin

import (
	"slices"
	"testing"
	"time"

	"funlab.casa/omen/internal/testutil/fleettest"
	"funlab.casa/omen/internal/testutil/must"
)

func TestOpen(t *testing.T) {
	_, f := open(t)
	if f.Auth != fleettest.Auth || f.Accessor == "" || !slices.Equal(f.PKI, []string{fleettest.PKI, fleettest.Clients}) {
		t.Errorf("found %+v", f)
	}
}

func TestHosts(t *testing.T) {
	made, f := open(t)
	web1 := made.Enrol("web1", "nginx", "web1.example.test")
	made.Enrol("web2", "nginx", "web2.example.test")
	db := made.Enrol("db", "postgresql", "db.example.test")
	web1.LogIn()
	made.Write(fleettest.Auth+"/host/db/quarantine", nil)
	if _, rule := db.Try(); rule == "" {
		t.Fatal("a host in quarantine gets in")
	}
	for what, row := range map[string]struct {
		query Query
		want  []string
	}{
		"all":            {Query{}, []string{"db", "web1", "web2"}},
		"a pattern":      {Query{Names: []string{"web*"}}, []string{"web1", "web2"}},
		"two patterns":   {Query{Names: []string{"d?", "web2"}}, []string{"db", "web2"}},
		"a state":        {Query{States: []string{"quarantined"}}, []string{"db"}},
		"unseen a week":  {Query{Unseen: 7 * 24 * time.Hour}, nil},
		"unseen just so": {Query{Unseen: time.Nanosecond}, []string{"db", "web1", "web2"}},
	} {
		hosts, err := Hosts(f, row.query), f.Err()
		must.OK(t, err)
		var names []string
		for _, h := range hosts {
			names = append(names, h.Name)
		}
		if !slices.Equal(names, row.want) {
			t.Errorf("%s: %q", what, names)
		}
	}
	if c := f.Try(); len(Hosts(c, Query{Names: []string{"web["}})) > 0 || c.Err() == nil {
		t.Error("a broken pattern is taken")
	}
	if h, err := f.Host("web1"), f.Err(); err != nil || h.LastRefusal != nil {
		t.Errorf("%+v, %v", h, err)
	}
	h, err := f.Host("db"), f.Err()
	must.OK(t, err)
	if h.LastRefusal == nil || h.LastRefusal.Rule != "host-disabled" || time.Since(h.LastRefusal.At) > time.Minute || !h.LastSeen.IsZero() {
		t.Errorf("%+v, refused %+v", h, h.LastRefusal)
	}
	if c := f.Try(); enrolled(c, "nobody").State != "" || c.Err() == nil {
		t.Error("a host of nobody is there")
	}
}
