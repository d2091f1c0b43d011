//! A common interface to the transports that are compared.

use std::fmt;
use std::fs;
use std::io::{self, Read, Write};
use std::net::{Shutdown, SocketAddr, TcpListener, TcpStream};
use std::str::FromStr;

use aqueduct::{Config, Congestion, Listener, Stream};
use socket2::{Domain, Socket, Type};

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
    /// `kcptun:fast3`: TCP through a kcptun tunnel.
    Kcptun,
}

impl FromStr for Stack {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        let (name, control) = text
            .split_once(':')
            .ok_or("expected TRANSPORT:CONTROL, as aqueduct:cubic or tcp:bbr")?;
        match name {
            "kcptun" if control == "fast3" => Ok(Stack::Kcptun),
            "aqueduct" if control == "nofec" => Ok(Stack::WithoutFec),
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
                "unknown transport {name}: aqueduct, tcp or kcptun:fast3"
            )),
        }
    }
}

impl fmt::Display for Stack {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Stack::WithoutFec => f.write_str("aqueduct:nofec"),
            Stack::Kcptun => f.write_str("kcptun:fast3"),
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

/// A sender's packet counters. For kernel TCP they cover the whole network namespace.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct Counters {
    pub(crate) sent: u64,
    pub(crate) retransmitted: u64,
}

/// An open connection.
pub(crate) trait Connection: Read + Write + Send {
    fn try_clone_boxed(&self) -> io::Result<Box<dyn Connection>>;
    fn finish_writing(&self) -> io::Result<()>;
    fn set_nodelay(&self) -> io::Result<()>;
    /// Returns the connection's counters, or `None` if only [`kernel_counters`] has them.
    fn counters(&self) -> Option<Counters>;
    /// Returns the transport's statistics as text, to help explain unexpected results.
    fn describe(&self) -> String;
}

impl Connection for TcpStream {
    fn set_nodelay(&self) -> io::Result<()> {
        TcpStream::set_nodelay(self, true)
    }

    fn try_clone_boxed(&self) -> io::Result<Box<dyn Connection>> {
        Ok(Box::new(self.try_clone()?))
    }

    fn finish_writing(&self) -> io::Result<()> {
        self.shutdown(Shutdown::Write)
    }

    fn counters(&self) -> Option<Counters> {
        None
    }

    fn describe(&self) -> String {
        String::new()
    }
}

impl Connection for Stream {
    fn set_nodelay(&self) -> io::Result<()> {
        Stream::set_nodelay(self, true)
    }

    fn try_clone_boxed(&self) -> io::Result<Box<dyn Connection>> {
        Ok(Box::new(self.try_clone()?))
    }

    fn finish_writing(&self) -> io::Result<()> {
        self.shutdown(Shutdown::Write)
    }

    fn counters(&self) -> Option<Counters> {
        let info = self.info();
        Some(Counters {
            sent: info.packets_sent,
            retransmitted: info.packets_retransmitted,
        })
    }

    fn describe(&self) -> String {
        format!("{:?}", self.info())
    }
}

impl Stack {
    /// Opens a connection on a new socket.
    pub(crate) fn connect(&self, to: SocketAddr) -> io::Result<Box<dyn Connection>> {
        match self {
            Stack::Tcp { control } => {
                let socket = Socket::new(Domain::for_address(to), Type::STREAM, None)?;
                socket.set_tcp_congestion(control.as_bytes())?;
                socket.connect(&to.into())?;
                Ok(Box::new(TcpStream::from(socket)))
            }
            Stack::Kcptun => Ok(Box::new(crate::kcptun::connect(to)?)),
            _ => Ok(Box::new(Stream::connect_with(to, &self.config()?)?)),
        }
    }

    pub(crate) fn config(&self) -> io::Result<Config> {
        match self {
            Stack::Aqueduct { control, tolerance } => Ok(Config::new()
                .with_congestion(congestion(control).map_err(io::Error::other)?)
                .with_loss_tolerance(*tolerance)),
            Stack::WithoutFec => Ok(Config::new().with_fec(false)),
            _ => Err(io::Error::other(format!("{self} is not aqueduct"))),
        }
    }
}

/// Listens for TCP and aqueduct on the same port number, which TCP and UDP can share.
pub(crate) struct Server {
    tcp: TcpListener,
    aqueduct: Listener,
}

impl Server {
    pub(crate) fn bind(at: SocketAddr) -> io::Result<Self> {
        Ok(Server {
            tcp: TcpListener::bind(at)?,
            aqueduct: Listener::bind(at)?,
        })
    }

    /// Calls `serve` on a new thread for each connection. Returns only on an error.
    pub(crate) fn run(self, serve: fn(Box<dyn Connection>)) -> io::Result<()> {
        let tcp = self.tcp;
        std::thread::spawn(move || {
            for stream in tcp.incoming().flatten() {
                std::thread::spawn(move || serve(Box::new(stream)));
            }
        });
        loop {
            let (stream, _) = self.aqueduct.accept()?;
            std::thread::spawn(move || serve(Box::new(stream)));
        }
    }
}

/// Returns the numbers of TCP segments sent and retransmitted in this namespace (RFC 4022).
pub(crate) fn kernel_counters() -> io::Result<Counters> {
    let text = fs::read_to_string("/proc/net/snmp")?;
    let mut lines = text.lines().filter(|line| line.starts_with("Tcp:"));
    let (Some(names), Some(values)) = (lines.next(), lines.next()) else {
        return Ok(Counters::default());
    };
    let value = |wanted: &str| {
        names
            .split_whitespace()
            .zip(values.split_whitespace())
            .find(|(name, _)| *name == wanted)
            .and_then(|(_, value)| value.parse().ok())
            .unwrap_or(0)
    };
    Ok(Counters {
        sent: value("OutSegs"),
        retransmitted: value("RetransSegs"),
    })
}
