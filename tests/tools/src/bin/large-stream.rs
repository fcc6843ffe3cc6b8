//! Prints the change stream of a large simulated cluster: `large-stream [NODES]`, by default 1,000 nodes.

fn main() -> Result<(), std::num::ParseIntError> {
    let nodes = std::env::args().nth(1).map_or(Ok(1_000), |text| text.parse())?;
    print!("{}", dunlin_tests::large::stream_text(nodes));
    Ok(())
}
