//! Reads files that OpenSSL has written, and compares the verdicts on chains with those of `openssl verify`.

use std::process::{Command, Output};
use std::time::Duration;

use dunlin_host::clock;
use dunlin_routes::{ChainFlaw, ChainVerdict};

use crate::bundle::Bundle;
use crate::chain::Roots;
use crate::x509::{Checked, Error, Pair, parse_chain};

/// `new NAME`, `ca NAME ISSUER` and `site NAME ISSUER` write NAME and NAME.key. They pass further options on.
const FUNCTIONS: &str = r#"
    new() {
        name=$1; shift
        [ -e $name.key ] || openssl ecparam -genkey -name prime256v1 -out $name.key
        openssl req -x509 -key $name.key -out $name -subj /CN=$name "$@"
    }
    below() { name=$1 issuer=$2; shift 2; new $name -CA $issuer -CAkey $issuer.key "$@"; }
    ca() { below "$@" -addext basicConstraints=CA:TRUE; }
    site() { below "$@" -addext subjectAltName=DNS:a.example.com; }
"#;

struct Folder(tempfile::TempDir);

impl Folder {
    /// Makes the chain `site`, `middle`, `root`. Returns `None` without OpenSSL 3.
    fn new(test: &str) -> Option<Self> {
        let folder = Self(tempfile::tempdir().unwrap());
        if !folder.try_run("openssl version | grep '^OpenSSL [3-9]'").status.success() {
            dunlin_test_host::skip_test(test, "OpenSSL 3 is missing");
            return None;
        }
        folder.run("new root -addext basicConstraints=CA:TRUE; ca middle root; site site middle");
        Some(folder)
    }

    fn try_run(&self, script: &str) -> Output {
        let mut shell = Command::new("sh");
        shell.arg("-ec").arg([FUNCTIONS, script].concat()).env("OPENSSL_CONF", "/dev/null");
        shell.current_dir(&self.0).output().unwrap()
    }

    fn run(&self, script: &str) -> String {
        let output = self.try_run(script);
        assert!(output.status.success(), "{script}: {}", String::from_utf8_lossy(&output.stderr));
        String::from_utf8(output.stdout).unwrap()
    }

    fn add(&self, files: &str) -> Result<Checked, Error> {
        let mut bundle = Bundle::default();
        for file in files.split(' ') {
            let bytes = std::fs::read(self.0.path().join(file)).unwrap();
            bundle.add_file(&bytes)?;
        }
        bundle.to_pair()?.check(clock::wall())
    }
}

#[test]
fn files_of_vendors_give_an_ordered_chain_that_rustls_serves() {
    let Some(folder) = Folder::new("files_of_vendors_give_an_ordered_chain_that_rustls_serves") else { return };
    let pkcs7 = "cat root site middle >all; openssl crl2pkcs7 -nocrl -certfile all";
    let java = "openssl ec -in site.key -no_public | openssl pkcs8 -topk8 -nocrypt >f";
    for (script, files) in [
        ("cat root middle >f", "site.key site f middle"),
        ("cat middle root site site.key | tr -d '\\n' >f", "f"),
        ("openssl x509 -in site -outform DER >f; openssl pkey -in site.key -outform DER >k", "f k root middle"),
        ("grep -v ^- site >f", "f site.key middle root"),
        ("openssl req -new -key site.key -subj /CN=a >f", "f root root.key middle site site.key"),
        (&format!("{pkcs7} -outform DER >f"), "f site.key"),
        (&format!("{pkcs7} >f"), "f site.key"),
        (&format!("{pkcs7} | sed s/PKCS7/CERTIFICATE/ >f"), "f site.key"),
        (java, "site middle root f"),
        ("openssl ec -in site.key -param_enc explicit >f", "site middle root f"),
        (&format!("openssl ecparam -genkey -name secp384r1 >site.key; site site middle; {java}"), "site middle root f"),
        ("openssl genrsa -traditional 2048 >site.key; site site middle", "site middle root site.key"),
    ] {
        folder.run(script);
        let Checked { chain, key, .. } = folder.add(files).unwrap_or_else(|error| panic!("{script}: {error}"));
        assert_eq!(chain, folder.run("cat site middle root"), "{script}");
        assert!(crate::pinning::configure_server(&Pair { chain, key }, None).is_some(), "{script}");
    }
}

#[test]
fn refused_files_get_their_true_reason() {
    let Some(folder) = Folder::new("refused_files_get_their_true_reason") else { return };
    let request = "openssl req -new -key site.key -subj /CN=a";
    for (script, files, expected) in [
        ("openssl pkey -in site.key -aes128 -passout pass:abcd >f", "site f", Error::EncryptedKey),
        ("openssl ec -in site.key -aes128 -passout pass:abcd >f", "site f", Error::EncryptedKey),
        ("openssl pkcs12 -export -in site -inkey site.key -passout pass:abcd >f", "f", Error::Pkcs12),
        ("gzip <site >f", "f", Error::Archive),
        ("sed 3d site >f", "f site.key", Error::Damaged),
        ("head -n 3 site >f", "f site.key", Error::Damaged),
        ("echo '<html>' >f", "f site.key", Error::UnknownFormat),
        (&format!("{request} >f"), "f site.key", Error::OnlyRequest),
        (&format!("{request} | openssl x509 -req -signkey site.key >f"), "f site.key", Error::NoNames),
        ("openssl ec -in root.key -no_public >f", "site f", Error::Mismatch),
        ("openssl ecparam -genkey -name secp256k1 >k.key; site k root", "k k.key", Error::UnsupportedKey),
        ("site f root -addext 1.2.3.4=critical,DER:0500", "f f.key", Error::Unservable),
        ("new f -addext 'subjectAltName=DNS:*.lan'", "f f.key", Error::TopLevelWildcard),
    ] {
        folder.run(script);
        assert_eq!(folder.add(files).err().map(|it| it.to_string()), Some(expected.to_string()), "{script}");
    }
}

#[test]
fn chain_is_trusted_only_if_openssl_accepts_it() {
    use ChainVerdict::{Incomplete, Invalid, PrivateRoot, Trusted, UnknownIssuer};
    let Some(folder) = Folder::new("chain_is_trusted_only_if_openssl_accepts_it") else { return };
    let roots = Roots(parse_chain(&folder.run("cat root")).unwrap());
    let now = clock::wall().plus(Duration::from_hours(48));
    let verify = format!("openssl verify -auth_level 2 -purpose sslserver -attime {} -trusted root", now.0 / 1_000);
    let invalid = |name: &str, flaw| Invalid(name.to_owned(), flaw);
    for (script, files, expected) in [
        ("", "site middle", Trusted),
        ("", "site root middle", Trusted),
        ("site s root", "s", Trusted),
        ("", "site", Incomplete("middle".into())),
        ("", "site root", Incomplete("middle".into())),
        ("ca m root -subj /CN=middle", "site m", Incomplete("middle".into())),
        ("new s", "s", PrivateRoot("s".into())),
        ("new r; site s r", "s r", PrivateRoot("r".into())),
        ("new d -subj '/O=mkcert development CA/CN=d'; site s d", "s", PrivateRoot("d".into())),
        ("new d -subj '/OU=CloudFlare Origin SSL Certificate Authority/CN=d'; site s d", "s", PrivateRoot("d".into())),
        ("ca m r; site s m", "s m", UnknownIssuer("r".into())),
        ("ca m middle; site s m", "s m", UnknownIssuer("middle".into())),
        ("ca m middle; site s m -addext 1.3.6.1.4.1.11129.2.4.2=DER:04020000", "s m", Incomplete("middle".into())),
        ("cp root.key cross.key; ca cross r -subj /CN=root -days 1", "site middle cross", Trusted),
        ("ca m root -days 1; site s m", "s m", invalid("m", ChainFlaw::Expired)),
        ("cp m old; ca m root", "s old m", Trusted),
        ("site s root -sha1", "s", invalid("s", ChainFlaw::Weak)),
        ("openssl genrsa 1024 >w.key; ca w root; site s w", "s w", invalid("w", ChainFlaw::Weak)),
        ("site s root -addext extendedKeyUsage=clientAuth", "s", invalid("s", ChainFlaw::NotForServers)),
        ("site s site", "s site middle", invalid("site", ChainFlaw::MayNotSign)),
        ("ca m root -addext 'nameConstraints=permitted;DNS:.example.com'; site s m", "s m", Trusted),
        ("ca m root -addext 'nameConstraints=permitted;DNS:lan'", "s m", invalid("m", ChainFlaw::ExcludesName)),
        ("below p root -addext basicConstraints=CA:TRUE,pathlen:0; site s p", "s p", Trusted),
        ("ca m p; site s m", "s m p", invalid("p", ChainFlaw::MayNotSign)),
    ] {
        let chain = folder.run(&format!("{script}\ncat {files} | tee chain"));
        let is_accepted = folder.try_run(&format!("{verify} -untrusted chain chain")).status.success();
        assert_eq!(is_accepted, expected == Trusted, "{script}: {files}");
        assert_eq!(roots.judge(&chain, now), Some(expected), "{script}: {files}");
    }
}
