//! The transports that are compared: their names, and how each is set up.

use std::net::SocketAddr;
use std::path::PathBuf;
use std::str::FromStr;
use std::{env, fmt, io, thread};

use aqueduct::{Config, Congestion};
use aqueduct_transports::blocking::Aqueduct;
use aqueduct_transports::duplex::{Duplex, DuplexPeer};
use aqueduct_transports::kernel::Kernel;
use aqueduct_transports::on_tokio::{Tcp, Tls};
use aqueduct_transports::quic::{Quic, QuicControl};
use aqueduct_transports::settings::Settings;
use aqueduct_transports::stream::{Peer, Stream, Tasks};

use crate::kcptun::{self, Tuning};

/// The environment variable that names the directory of the certificate.
pub(crate) const CERTIFICATE: &str = "CERTIFICATE";

/// Serves one connection.
pub(crate) type Handler = fn(Box<dyn Duplex>);

/// A transport and its congestion control, written like `aqueduct:bbr` or `tcp:cubic`.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum Stack {
    Aqueduct {
        control: String,
        tolerance: u16,
    },
    /// `aqueduct:nofec`: the defaults, without forward error correction.
    WithoutFec,
    Tcp {
        control: String,
    },
    /// `aqueduct:secure`: the defaults, in secure mode.
    Secure,
    /// `tls:bbr`: rustls over kernel TCP.
    Tls {
        control: String,
    },
    /// `quinn:cubic` or `quinn:bbr`.
    Quic(QuicControl),
    /// `kcptun:fast3` or `kcptun:bulk`: TCP through a kcptun tunnel.
    Kcptun(Tuning),
}

impl FromStr for Stack {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        let (name, control) = text
            .split_once(':')
            .ok_or("expected TRANSPORT:CONTROL, as aqueduct:cubic or tcp:bbr")?;
        match name {
            "kcptun" if control == "fast3" => Ok(Stack::Kcptun(Tuning::Latency)),
            "kcptun" if control == "bulk" => Ok(Stack::Kcptun(Tuning::Bulk)),
            "aqueduct" if control == "nofec" => Ok(Stack::WithoutFec),
            "aqueduct" if control == "secure" => Ok(Stack::Secure),
            "quinn" if control == "cubic" => Ok(Stack::Quic(QuicControl::Cubic)),
            "quinn" if control == "bbr" => Ok(Stack::Quic(QuicControl::Bbr)),
            "tls" => Ok(Stack::Tls {
                control: control.to_owned(),
            }),
            "tcp" => Ok(Stack::Tcp {
                control: control.to_owned(),
            }),
            "aqueduct" => {
                // A suffix, as in `bbr+150`, sets the packet loss that the congestion controller
                // tolerates, in packets per thousand.
                let (control, tolerance) = control.split_once('+').unwrap_or((control, "0"));
                congestion(control)?;
                let tolerance = tolerance
                    .parse()
                    .map_err(|_| "a tolerance in thousandths")?;
                Ok(Stack::Aqueduct {
                    control: control.to_owned(),
                    tolerance,
                })
            }
            _ => Err(format!(
                "unknown transport {text}: aqueduct, tcp, tls, quinn:cubic, quinn:bbr, kcptun:fast3 or kcptun:bulk"
            )),
        }
    }
}

impl fmt::Display for Stack {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Stack::WithoutFec => f.write_str("aqueduct:nofec"),
            Stack::Secure => f.write_str("aqueduct:secure"),
            Stack::Tls { control } => write!(f, "tls:{control}"),
            Stack::Quic(QuicControl::Cubic) => f.write_str("quinn:cubic"),
            Stack::Quic(QuicControl::Bbr) => f.write_str("quinn:bbr"),
            Stack::Kcptun(Tuning::Latency) => f.write_str("kcptun:fast3"),
            Stack::Kcptun(Tuning::Bulk) => f.write_str("kcptun:bulk"),
            Stack::Tcp { control } => write!(f, "tcp:{control}"),
            Stack::Aqueduct { control, tolerance } if *tolerance == 0 => {
                write!(f, "aqueduct:{control}")
            }
            Stack::Aqueduct { control, tolerance } => write!(f, "aqueduct:{control}+{tolerance}"),
        }
    }
}

fn congestion(name: &str) -> Result<Congestion, String> {
    match name {
        "newreno" | "reno" => Ok(Congestion::NewReno),
        "cubic" => Ok(Congestion::Cubic),
        "bbr" => Ok(Congestion::Bbr),
        "auto" => Ok(Congestion::Auto),
        "default" => Ok(Congestion::default()),
        _ => Err(format!(
            "unknown control {name}: newreno, cubic, bbr, auto or default"
        )),
    }
}

impl Stack {
    /// Opens a connection on a new socket.
    pub(crate) fn connect(&self, to: SocketAddr) -> io::Result<Box<dyn Duplex>> {
        match self {
            Stack::Kcptun(_) => Ok(Box::new(kcptun::connect(to)?)),
            _ => self.transport()?.open(to),
        }
    }

    /// Calls `handler` on a new thread for each connection. Returns only on an error.
    pub(crate) fn serve(&self, at: SocketAddr, handler: Handler) -> io::Result<()> {
        self.transport()?.serve(at, handler)
    }

    fn transport(&self) -> io::Result<Box<dyn Transport>> {
        Ok(match self {
            Stack::Aqueduct { control, tolerance } => {
                let control = congestion(control).map_err(io::Error::other)?;
                let config = Config::new().with_congestion(control);
                Box::new(Aqueduct::new(config.with_loss_tolerance(*tolerance)))
            }
            Stack::WithoutFec => Box::new(Aqueduct::new(Config::new().with_fec(false))),
            Stack::Secure => Box::new(Aqueduct::new(settings()?.for_aqueduct())),
            Stack::Tcp { control } => Box::new(Kernel::new(control)),
            Stack::Tls { control } => {
                let tcp = Tcp::new(Tasks::tokio()?, Kernel::new(control));
                Box::new(Tls::new(tcp, settings()?))
            }
            Stack::Quic(control) => {
                Box::new(Quic::new(Tasks::tokio()?, settings()?)?.limited_by(*control))
            }
            Stack::Kcptun(_) => Box::new(Kernel::default()),
        })
    }
}

fn settings() -> io::Result<Settings> {
    let unset = || io::Error::other(format!("set {CERTIFICATE} to the certificate's directory"));
    Settings::load(&PathBuf::from(env::var_os(CERTIFICATE).ok_or_else(unset)?))
}

/// Serves plaintext TCP and aqueduct on the same port number, with their default settings.
pub(crate) fn serve_both(at: SocketAddr, handler: Handler) -> io::Result<()> {
    let (listener, _) = Kernel::default().listen(at)?;
    thread::spawn(move || accept_all(&Kernel::default(), &listener, handler));
    Aqueduct::new(Config::new()).serve(at, handler)
}

/// A [`DuplexPeer`] of any type. Its streams start without `nodelay`, as an application's do.
trait Transport {
    fn open(&self, to: SocketAddr) -> io::Result<Box<dyn Duplex>>;
    fn serve(&self, at: SocketAddr, handler: Handler) -> io::Result<()>;
}

impl<P: DuplexPeer> Transport for P {
    fn open(&self, to: SocketAddr) -> io::Result<Box<dyn Duplex>> {
        let stream = self.tasks().block_on(self.connect(to))?;
        stream.allow_delay()?;
        Ok(self.duplex(stream))
    }

    fn serve(&self, at: SocketAddr, handler: Handler) -> io::Result<()> {
        accept_all(self, &self.listen(at)?.0, handler)
    }
}

fn accept_all<P: DuplexPeer>(peer: &P, listener: &P::Listener, handler: Handler) -> io::Result<()> {
    loop {
        let stream = peer.tasks().block_on(peer.accept(listener))?;
        stream.allow_delay()?;
        let connection = peer.duplex(stream);
        thread::spawn(move || handler(connection));
    }
}
