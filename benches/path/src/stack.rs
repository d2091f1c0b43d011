//! The transports that are compared: their names, and how each connects and listens.

use std::net::{SocketAddr, TcpListener, TcpStream};
use std::str::FromStr;
use std::{fmt, io, thread};

use aqueduct::{Config, Congestion, Listener, Stream};
use socket2::{Domain, Socket, Type};

use crate::connection::{Connection, Handler};
use crate::encrypted::{self, QuicControl};
use crate::kcptun::Tuning;

const BACKLOG: i32 = 128;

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
    pub(crate) fn connect(&self, to: SocketAddr) -> io::Result<Box<dyn Connection>> {
        let tcp = |control| {
            let socket = tcp_socket(to, control)?;
            socket.connect(&to.into()).map(|()| TcpStream::from(socket))
        };
        Ok(match self {
            Stack::Tcp { control } => Box::new(tcp(control)?),
            Stack::Tls { control } => Box::new(encrypted::connect_tls(tcp(control)?)?),
            Stack::Quic(control) => Box::new(encrypted::connect_quic(to, *control)?),
            Stack::Kcptun(_) => Box::new(crate::kcptun::connect(to)?),
            _ => Box::new(Stream::connect_with(to, &self.config()?)?),
        })
    }

    /// Calls `handler` on a new thread for each connection. Returns only on an error.
    pub(crate) fn serve(&self, at: SocketAddr, handler: Handler) -> io::Result<()> {
        let listen = |control| {
            let socket = tcp_socket(at, control)?;
            socket.bind(&at.into())?;
            socket.listen(BACKLOG).map(|()| TcpListener::from(socket))
        };
        match self {
            Stack::Tcp { control } => serve_tcp(&listen(control)?, handler),
            Stack::Tls { control } => encrypted::serve_tls(&listen(control)?, handler),
            Stack::Quic(control) => encrypted::serve_quic(at, *control, handler),
            Stack::Kcptun(_) => serve_tcp(&TcpListener::bind(at)?, handler),
            _ => serve_aqueduct(&Listener::bind_with(at, &self.config()?)?, handler),
        }
    }

    pub(crate) fn config(&self) -> io::Result<Config> {
        match self {
            Stack::Aqueduct { control, tolerance } => Ok(Config::new()
                .with_congestion(congestion(control).map_err(io::Error::other)?)
                .with_loss_tolerance(*tolerance)),
            Stack::WithoutFec => Ok(Config::new().with_fec(false)),
            Stack::Secure => Ok(encrypted::settings()?.for_aqueduct()),
            _ => Err(io::Error::other(format!("{self} is not aqueduct"))),
        }
    }
}

fn tcp_socket(address: SocketAddr, control: &str) -> io::Result<Socket> {
    let socket = Socket::new(Domain::for_address(address), Type::STREAM, None)?;
    socket.set_tcp_congestion(control.as_bytes())?;
    Ok(socket)
}

/// Serves plaintext TCP and aqueduct on the same port number, with their default settings.
pub(crate) fn serve_both(at: SocketAddr, handler: Handler) -> io::Result<()> {
    let tcp = TcpListener::bind(at)?;
    thread::spawn(move || serve_tcp(&tcp, handler));
    serve_aqueduct(&Listener::bind(at)?, handler)
}

fn serve_tcp(listener: &TcpListener, handler: Handler) -> io::Result<()> {
    loop {
        let (stream, _) = listener.accept()?;
        thread::spawn(move || handler(Box::new(stream)));
    }
}

fn serve_aqueduct(listener: &Listener, handler: Handler) -> io::Result<()> {
    loop {
        let (stream, _) = listener.accept()?;
        thread::spawn(move || handler(Box::new(stream)));
    }
}
