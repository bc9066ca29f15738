//! Networks of addresses, as `127.0.0.1/8`.

use std::net::IpAddr;
use std::str::FromStr;

/// Addresses that begin with the same bits.
#[derive(Clone, Copy, Debug, Eq, PartialEq)]
pub struct Network {
    address: IpAddr,
    prefix_bits: u32,
}

impl FromStr for Network {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        let wanted = || format!("{text:?} is not a network such as 10.0.0.0/8");
        let (address, bits) = text.split_once('/').ok_or_else(wanted)?;
        let address: IpAddr = address.parse().map_err(|_| wanted())?;
        let prefix_bits = bits.parse::<u32>().map_err(|_| wanted())?;
        let bits_max = if address.is_ipv4() { 32 } else { 128 };
        if prefix_bits > bits_max {
            return Err(wanted());
        }
        Ok(Self { address, prefix_bits })
    }
}

impl Network {
    /// Whether `address` is in this network.
    pub fn contains(&self, address: IpAddr) -> bool {
        let common_bits = match (self.address, address.to_canonical()) {
            (IpAddr::V4(net), IpAddr::V4(other)) => {
                (net.to_bits() ^ other.to_bits()).leading_zeros()
            }
            (IpAddr::V6(net), IpAddr::V6(other)) => {
                (net.to_bits() ^ other.to_bits()).leading_zeros()
            }
            (IpAddr::V4(_) | IpAddr::V6(_), _) => return false,
        };
        common_bits >= self.prefix_bits
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_network_is_known_by_its_first_bits() {
        let network: Network = "127.0.0.1/8".parse().unwrap();
        for (address, is_inside) in
            [("127.9.9.9", true), ("::ffff:127.0.0.2", true), ("128.0.0.1", false), ("::1", false)]
        {
            assert_eq!(network.contains(address.parse().unwrap()), is_inside, "{address}");
        }
        let all: Network = "0.0.0.0/0".parse().unwrap();
        assert!(all.contains("9.9.9.9".parse().unwrap()));
        assert!("::1/128".parse::<Network>().unwrap().contains("::1".parse().unwrap()));
        for bad in ["x", "127.0.0.1", "127.0.0.1/33", "1.2.3/8", "::1/129", "/8"] {
            assert!(bad.parse::<Network>().unwrap_err().contains("10.0.0.0/8"), "{bad}");
        }
    }
}
