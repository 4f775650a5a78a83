// SPDX-License-Identifier: Apache-2.0

//go:build long

package boot_test

// A variation is a common way in which a deployment differs from the program's default.
type variation string

const (
	tlsOnly      variation = "TLS only"
	password     variation = "a password"
	twoInstances variation = "two instances"
	earlierCert  variation = "an earlier certificate"
)

var variations = []variation{tlsOnly, password, twoInstances, earlierCert}

// A deployment is one way to run a program. Its scripts run in the machine, in the order of the
// fields. $PG is the version of PostgreSQL.
type deployment struct {
	name   string
	covers []variation // with earlierCert, the program serves a self-signed certificate at first

	prepare     string            // runs before the profile is resolved
	unit, probe string            // override the profile in agent.toml
	unitOn      map[string]string // replaces unit on some releases
	add         string            // adds the profile's lines, $1, which the sentence $2 introduces; "" for the usual script
	harden      string            // runs after add, and before the program starts
	wantHint    string            // the first renewal must print this
	switchOver  string            // follows that hint; by default, the earlier certificate's paths are replaced
	alsoServes  string            // a second address that must present each certificate
	then        string            // runs when the program serves its first certificate

	wantFailure []string // the next renewal must fail with these texts, and keep the service up
	remedy      string   // follows that failure's hint; by default, action = "restart" is set

	check string // must succeed at the end
	undo  string // reverts changes outside /etc
}

// A profileTest lists the deployments of a built-in profile, and why the others do not apply.
type profileTest struct {
	profile       string
	deployments   []deployment
	notApplicable map[variation]string
	missingFrom   map[string]string // by release
}

// secretWord is part of every password, so that a test can search logs for all of them.
const secretWord = "hunter2"

// Reasons that several profiles share. The test verifies noTemplate on each machine.
const (
	noLogin    = "the agent does not log in to reload it, and the probe ends after the handshake"
	noTemplate = "its package has no template unit for a second instance"
	noPackage  = "Debian has no package of it"
)

var (
	singleInstance = map[variation]string{password: noLogin, twoInstances: noTemplate}
	hardened       = []variation{tlsOnly, earlierCert}
)

// onePort is the test of a program whose printed lines leave no port without TLS.
func onePort(profile string) profileTest { return withTLSOnly(profile, "") }

// withTLSOnly is the test of a program that a script makes refuse connections without TLS.
func withTLSOnly(profile, script string) profileTest {
	return profileTest{profile: profile, notApplicable: singleInstance, deployments: []deployment{{name: "hardened", covers: hardened, harden: script}}}
}

// profileTests has a row for each built-in profile. Exim is last, because it replaces Postfix.
var profileTests = []profileTest{
	withTLSOnly("nginx", `rm /etc/nginx/sites-enabled/default`),
	{profile: "apache", notApplicable: map[variation]string{password: noLogin}, deployments: []deployment{
		{name: "hardened", covers: hardened, harden: `sed -i '/^Listen 80/d' /etc/apache2/ports.conf`},
		{
			name: "second instance", covers: []variation{twoInstances}, unit: "apache2@b.service",
			prepare: `systemctl start apache2; cp -a /etc/apache2 /etc/apache2-b; mkdir -p /var/log/apache2-b; echo Listen 443 >/etc/apache2-b/ports.conf`,
			add: `APACHE_CONFDIR=/etc/apache2-b a2enmod -q ssl
				printf '<VirtualHost *:443>\nSSLEngine on\n%s\n</VirtualHost>\n' "$1" >/etc/apache2-b/sites-enabled/omen.conf`,
		},
	}},
	onePort("haproxy"),
	{profile: "postgresql", deployments: postgresDeployments},
	{
		profile: "bind", notApplicable: singleInstance, missingFrom: map[string]string{debian11: "BIND 9.16 has no TLS"},
		deployments: []deployment{{name: "hardened", covers: hardened, harden: `sed -i '/listen-on { any; }/d; /listen-on-v6/s/any/none/' /etc/bind/named.conf.options`}},
	},
	{profile: "caddy", notApplicable: singleInstance, missingFrom: map[string]string{debian11: noPackage}, deployments: caddyDeployments},
	{profile: "cockpit", notApplicable: singleInstance, deployments: []deployment{{
		name: "certificate named after the host", covers: hardened, // Cockpit redirects to TLS by default
		harden:     `cd /etc/cockpit; for end in crt key; do cp ws-certs.d.old/cockpit.$end ws-certs.d/web5.example.test.$end; done`,
		wantHint:   "alphabetically last",
		switchOver: `mv /etc/cockpit/ws-certs.d/web5.* /etc/cockpit`,
	}}},
	onePort("docker-registry"),
	withTLSOnly("dovecot", `echo 'ssl = required' >/etc/dovecot/conf.d/98-required.conf`),
	withTLSOnly("lighttpd", `echo 'server.bind = "/run/lighttpd/plain.sock"' >/etc/lighttpd/conf-enabled/09-no-port.conf`),
	{profile: "mariadb", deployments: mariadbDeployments},
	{profile: "mosquitto", notApplicable: map[variation]string{twoInstances: noTemplate}, deployments: []deployment{{
		name: "hardened", covers: []variation{tlsOnly, password, earlierCert},
		add: `printf '%s\n' "$1" >/etc/mosquitto/conf.d/omen.conf`,
		harden: `cd /etc/mosquitto; mosquitto_passwd -b -c passwd app ` + secretWord + `; chown mosquitto passwd
			printf 'allow_anonymous false\npassword_file /etc/mosquitto/passwd\n' >>conf.d/omen.conf`,
	}}},
	{
		profile: "nats", notApplicable: map[variation]string{twoInstances: noTemplate}, missingFrom: map[string]string{debian11: noPackage},
		deployments: []deployment{{
			name: "hardened", covers: []variation{tlsOnly, password, earlierCert},
			harden: `echo 'authorization { user: app, password: "` + secretWord + `" }' >>/etc/nats-server.conf`,
		}},
	},
	{profile: "node-exporter", notApplicable: singleInstance, deployments: []deployment{{
		name: "hardened", covers: hardened,
		add: `printf '%s\n' "$1" >/etc/node-exporter-web.yml
			flag=--web.config.file=
			dpkg --compare-versions "$(dpkg-query -W -f '${Version}' prometheus-node-exporter)" ge 1.5 || flag=--web.config=
			printed=$(printf '%s\n' "$2" | grep -o -e "$flag[^ )]*")
			sed -i "s|^ARGS=\"|&$printed|" /etc/default/prometheus-node-exporter`,
	}}},
	{
		profile: "openbao", deployments: []deployment{{name: "earlier certificate", covers: []variation{earlierCert}}},
		notApplicable: map[variation]string{tlsOnly: "the profile is for a listener of its own, which has only TLS", password: noLogin, twoInstances: noTemplate},
	},
	{profile: "postfix", notApplicable: map[variation]string{password: noLogin}, deployments: []deployment{
		{name: "hardened", covers: hardened, harden: `postconf smtpd_tls_security_level=encrypt`},
		{
			name: "second instance", covers: []variation{twoInstances}, unit: "postfix@postfix-b.service", probe: "smtp://127.0.0.1:2525",
			unitOn: map[string]string{debian13: "postfix@b.service"},
			prepare: `postmulti -e init; postmulti -I postfix-b -e create; postmulti -i postfix-b -e enable
				postconf -c /etc/postfix-b master_service_disable= smtpd_tls_security_level=may smtpd_relay_restrictions=reject
				sed -i 's/^smtp\( *inet\)/2525\1/' /etc/postfix-b/master.cf`,
			add: `printf '%s\n' "$1" >>/etc/postfix-b/main.cf`,
		},
	}},
	onePort("prometheus"),
	withTLSOnly("rabbitmq", `echo 'listeners.tcp = none' >>/etc/rabbitmq/rabbitmq.conf`),
	{profile: "redis", deployments: redisDeployments},
	{profile: "slapd", notApplicable: singleInstance, deployments: []deployment{{
		name: "hardened", covers: hardened,
		add: `case $2 in
			*"with slapmodify -n 0,"*) printf '%s\n' "$1" | runuser -u openldap -- slapmodify -n 0 ;;
			*) systemctl start slapd; printf '%s\n' "$1" | $(printf '%s\n' "$2" | grep -o 'ldapmodify[^,]*')
			esac`,
		harden: `echo 'SLAPD_SERVICES="ldaps:/// ldapi:///"' >>/etc/default/slapd`,
	}}},
	{profile: "spire-client", missingFrom: map[string]string{debian11: noPackage, debian12: noPackage, debian13: noPackage}},
	withTLSOnly("unbound", `sed -i '/^interface: lo$/d' /etc/unbound/unbound.conf.d/omen.conf`),
	{
		profile: "exim", notApplicable: map[variation]string{tlsOnly: "a mail exchanger must accept senders without TLS", password: noLogin, twoInstances: noTemplate},
		deployments: []deployment{{
			name: "earlier certificate", covers: []variation{earlierCert},
			prepare: `[ ! -d /opt/exim ] || { export DEBIAN_FRONTEND=noninteractive; dpkg --purge --force-depends postfix; dpkg --install /opt/exim/*.deb; }`,
			add:     `printf '%s\n' "$1" >>/etc/exim4/exim4.conf.localmacros`,
		}},
	},
}

var postgresDeployments = []deployment{
	{
		name: "hardened", covers: []variation{tlsOnly, password, earlierCert},
		harden: `chown postgres /etc/ssl/postgresql.old/*.key; chmod 0600 /etc/ssl/postgresql.old/*.key
			printf 'local all all scram-sha-256\nhostssl all all all scram-sha-256\n' >/etc/postgresql/$PG/main/pg_hba.conf`,
	},
	{
		name: "two clusters", covers: []variation{twoInstances}, alsoServes: "postgres://127.0.0.1:5433",
		prepare: `pg_createcluster --port 5433 $PG new -- --no-sync`,
		add:     `printf '%s\n' "$1" | tee -a /etc/postgresql/$PG/*/postgresql.conf`,
		check:   `for name in main new; do systemctl show -p After postgresql@$PG-$name | grep omen-agent-unseal.service; done`,
		undo:    `rm -rf /var/lib/postgresql/$PG/new`,
	},
}

var caddyDeployments = []deployment{
	{name: "hardened", covers: hardened},
	{
		name: "unit without --force",
		then: `sed 's/ --force//' /lib/systemd/system/caddy.service >/etc/systemd/system/caddy.service; systemctl daemon-reload`,

		wantFailure: []string{"profile caddy", "add --force to caddy reload in ExecReload= of caddy.service"},
		remedy:      `sed -i '/^ExecReload=/s/$/ --force/' /etc/systemd/system/caddy.service; systemctl daemon-reload`,
	},
	{
		name: "admin off",
		then: `sed -i 's/^default_sni/admin off\n&/' /etc/caddy/Caddyfile; systemctl restart caddy`,

		wantFailure: []string{"profile caddy", "journalctl -u caddy.service"},
	},
}

const (
	setRootPassword = `mariadb -e "ALTER USER root@localhost IDENTIFIED BY '` + secretWord + `'"`
	resetAccounts   = `MYSQL_PWD=` + secretWord + ` mariadb -e 'ALTER USER mysql@localhost ACCOUNT UNLOCK; ALTER USER root@localhost IDENTIFIED VIA unix_socket'`
)

var mariadbDeployments = []deployment{
	{name: "hardened", covers: hardened, harden: `echo 'require_secure_transport = ON' >>/etc/mysql/mariadb.conf.d/90-omen.cnf`},
	{name: "root password without .my.cnf", covers: []variation{password}, then: setRootPassword, undo: resetAccounts},
	{
		name: "no account without a password", undo: resetAccounts,
		then: `mariadb -e 'ALTER USER mysql@localhost ACCOUNT LOCK'; ` + setRootPassword,

		wantFailure: []string{"profile mariadb", "Access denied"},
	},
	{
		name: "second instance", covers: []variation{twoInstances}, unit: "mariadb@b.service", probe: "mysql://127.0.0.1:3307",
		prepare: `systemctl start mariadb; install -d -o mysql -g mysql /var/lib/mysql-b
			printf '[mariadbd.b]\nport=3307\ndatadir=/var/lib/mysql-b\nsocket=/run/mysqld/b.sock\npid-file=/run/mysqld/b.pid\n' >/etc/mysql/mariadb.conf.d/80-b.cnf`,
	},
}

// redisWith is a deployment of Redis with more lines in its configuration.
func redisWith(name, lines string, covers ...variation) deployment {
	return deployment{name: name, covers: covers, add: `printf '%s\n' "$1" >>/etc/redis/redis.conf`, harden: "cat >>/etc/redis/redis.conf <<'END'\n" + lines + "\nEND"}
}

// failing makes a deployment get its lines only after the first certificate, and expect a failure.
func (d deployment) failing(texts ...string) deployment {
	d.then = d.harden + "\nsystemctl restart redis-server"
	d.harden = ""
	d.wantFailure = texts
	return d
}

// secretWordHash is the SHA-256 of secretWord, as ACL SAVE stores a password.
const secretWordHash = "f52fbd32b2b3b86ff88ef6c490628285f482af15ddcb29541f94bcf526a3f6c7"

var redisDeployments = []deployment{
	redisWith("earlier certificate", "", earlierCert),
	redisWith("quoted password", `requirepass "`+secretWord+` \"x\" \x41\\"`, password),
	redisWith("TLS only", "port 0\nrequirepass '"+secretWord+"'", tlsOnly),
	redisWith("ACL for the default user", "user default on >"+secretWord+" ~* +@all"),
	redisWith("renamed CONFIG", "rename-command CONFIG "+secretWord),
	redisWith("Unix socket", "port 0\nunixsocket /run/redis/redis.sock"),
	redisWith("hashed password", "user default on #"+secretWordHash+" ~* +@all").failing("profile redis", "no clear-text password", "NOAUTH"),
	{
		name: "include that only root can read", add: `printf '%s\n' "$1" >>/etc/redis/redis.conf`,
		then: `install -m 0600 /dev/null /etc/root-only.conf; echo 'include /etc/root-only.conf' >>/etc/redis/redis.conf`,

		wantFailure: []string{"profile redis", "/etc/root-only.conf: permission denied"},
		remedy:      `sed -i /root-only/d /etc/redis/redis.conf`,
	},
	{
		name: "ACL file in an include", add: `printf '%s\n' "$1" >/etc/redis/tls.conf`,
		harden: `cd /etc/redis; echo 'include /etc/redis/tls.conf' >>redis.conf; printf 'port 0\naclfile /etc/redis/users.acl\n' >>tls.conf
			printf 'user default off\nuser app on >app ~* +@all -@admin\nuser admin on >` + secretWord + ` ~* +@all\n' >users.acl`,
	},
	{
		name: "second instance", covers: []variation{twoInstances}, unit: "redis-server@b.service",
		prepare: `systemctl start redis-server
			printf 'port 6390\nbind 127.0.0.1\ndir /var/lib/redis\nsave ""\ndbfilename b.rdb\nrequirepass ` + secretWord + `\n' >/etc/redis/redis-b.conf`,
		add:   `printf '%s\n' "$1" >>/etc/redis/redis-b.conf`,
		check: `systemctl show -p After redis-server@other | grep omen-agent-unseal.service`,
	},
}
