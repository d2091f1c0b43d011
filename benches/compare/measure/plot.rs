//! The plots of the published tables, as SVG.

use std::ops::Range;

use aqueduct_benchkit::figure::number;
use plotters::prelude::*;
use plotters::style::text_anchor::{HPos, Pos, VPos};

use crate::Outcome;

const SIZE: (u32, u32) = (760, 420);
/// The color of each transport. The first five are from a palette for color-blind readers (Okabe
/// and Ito). None is grey, which is left to legends.
const COLORS: [RGBColor; 6] = [
    RGBColor(213, 94, 0),
    RGBColor(0, 114, 178),
    RGBColor(0, 158, 115),
    RGBColor(204, 121, 167),
    RGBColor(86, 180, 233),
    RGBColor(120, 94, 30),
];
/// The distance in pixels between two lines of text.
const LINE: i32 = 16;

fn font(color: &RGBColor, anchor: HPos) -> TextStyle<'static> {
    let style = ("sans-serif", 17).into_font().color(color);
    style.pos(Pos::new(anchor, VPos::Center))
}

/// Draws a labeled line for each transport, through points of a loss in percent and Mbit/s.
pub(crate) fn goodput(lines: Vec<(&str, Vec<(f64, f64)>)>) -> Outcome<String> {
    let points = lines.iter().flat_map(|(_, points)| points);
    let loss_max = points.map(|it| it.0).fold(0.0, f64::max);
    let mut svg = String::new();
    {
        let area = SVGBackend::with_string(&mut svg, SIZE).into_drawing_area();
        area.fill(&WHITE)?;
        let title = "Encrypted goodput on 100 Mbit/s and 40 ms (higher is better)";
        let below = area.margin(12, 0, 0, 0).titled(title, ("sans-serif", 22))?;
        let mut chart = ChartBuilder::on(&below)
            .margin(12)
            .margin_right(160)
            .x_label_area_size(44)
            .y_label_area_size(52)
            .build_cartesian_2d(0.0..loss_max, 0.0..100.0)?;
        chart
            .configure_mesh()
            .max_light_lines(0)
            .bold_line_style(BLACK.mix(0.08))
            .label_style(("sans-serif", 16))
            .x_label_formatter(&|loss| format!("{loss:.0}%"))
            .y_label_formatter(&|rate| format!("{rate:.0}"))
            .x_desc("Random loss in each direction")
            .y_desc("Mbit/s")
            .draw()?;
        let mut labels = Vec::new();
        for ((label, points), color) in lines.into_iter().zip(COLORS).rev() {
            labels.extend(
                points
                    .last()
                    .map(|end| (chart.backend_coord(end), label, color)),
            );
            let style = color.filled().stroke_width(2);
            chart.draw_series(LineSeries::new(points, style).point_size(3))?;
        }
        // From the bottom up, so that each label can move above the previous one.
        labels.sort_by_key(|((_, y), ..)| -y);
        let mut previous = i32::MAX;
        for ((x, y), label, color) in labels {
            previous = y.min(previous - LINE);
            area.draw_text(label, &font(&color, HPos::Left), (x + 10, previous))?;
        }
        area.present()?;
    }
    Ok(svg)
}

/// Draws a line for each transport through its Mbit/s in each second, and shades the `faded` seconds.
pub(crate) fn fade(lines: Vec<(&str, Vec<f64>)>, faded: Range<usize>) -> Outcome<String> {
    let seconds = lines.iter().map(|it| it.1.len()).max().unwrap_or_default() as f64;
    let rates = lines.iter().flat_map(|(_, rates)| rates);
    let top = rates.copied().fold(0.0, f64::max).ceil() + 1.0;
    let (from, until) = (faded.start as f64, faded.end as f64);
    let mut svg = String::new();
    {
        let area = SVGBackend::with_string(&mut svg, SIZE).into_drawing_area();
        area.fill(&WHITE)?;
        let title = "Encrypted upload through a fade on 5 Mbit/s (higher is better)";
        let below = area.margin(12, 0, 0, 0).titled(title, ("sans-serif", 22))?;
        let mut chart = ChartBuilder::on(&below)
            .margin(12)
            .x_label_area_size(44)
            .y_label_area_size(52)
            .build_cartesian_2d(0.0..seconds, 0.0..top)?;
        chart
            .configure_mesh()
            .max_light_lines(0)
            .bold_line_style(BLACK.mix(0.08))
            .label_style(("sans-serif", 16))
            .x_label_formatter(&|second| format!("{second:.0}"))
            .y_label_formatter(&|rate| format!("{rate:.0}"))
            .y_labels(top as usize + 1)
            .x_desc("Seconds")
            .y_desc("Mbit/s, median of the seeds")
            .draw()?;
        let shade = Rectangle::new([(from, 0.0), (until, top)], BLACK.mix(0.1).filled());
        chart.draw_series([shade])?;
        let (x, y) = chart.backend_coord(&(from.midpoint(until), top));
        area.draw_text("60% more loss", &font(&BLACK, HPos::Center), (x, y + LINE))?;
        let (left, _) = chart.backend_coord(&(0.0, top));
        for (index, (label, rates)) in lines.into_iter().enumerate().rev() {
            let color = COLORS[index];
            let middles = (0..).map(|second| f64::from(second) + 0.5);
            let style = color.filled().stroke_width(2);
            chart.draw_series(LineSeries::new(middles.zip(rates), style).point_size(3))?;
            let position = (left + 12, y + LINE * (index as i32 + 1));
            area.draw_text(label, &font(&color, HPos::Left), position)?;
        }
        area.present()?;
    }
    Ok(svg)
}

/// A transport's goodput and p95 queuing delay, relative to kernel BBR.
#[derive(Clone, Copy)]
pub(crate) struct Ratios {
    pub(crate) goodput: f64,
    pub(crate) delay: f64,
}

/// A group of recordings, with the ratios of aqueduct and of CUBIC.
pub(crate) struct Panel {
    pub(crate) heading: &'static str,
    pub(crate) paths: Vec<[Ratios; 2]>,
    pub(crate) mean: [Ratios; 2],
}

/// Draws a dot for each recording and transport, and a ring for each transport's mean.
pub(crate) fn recorded(groups: &[Panel]) -> Outcome<String> {
    let point = |it: &Ratios| (it.delay.log2(), it.goodput);
    let points = || groups.iter().flat_map(|it| &it.paths).flatten().map(point);
    let left = points().map(|it| it.0).fold(-1.0, f64::min).floor();
    let right = points().map(|it| it.0).fold(1.0, f64::max).ceil();
    let top = points().map(|it| it.1).fold(1.0, f64::max) + 0.2;
    let mut svg = String::new();
    {
        let area = SVGBackend::with_string(&mut svg, SIZE).into_drawing_area();
        area.fill(&WHITE)?;
        let title = "Recorded links, relative to kernel BBR (up and left is better)";
        let panels = area
            .margin(12, 0, 0, 0)
            .titled(title, ("sans-serif", 22))?
            .split_evenly((1, groups.len()));
        for (panel, group) in panels.iter().zip(groups) {
            let mut chart = ChartBuilder::on(panel)
                .caption(group.heading, ("sans-serif", 19))
                .margin(12)
                .x_label_area_size(44)
                .y_label_area_size(52)
                .build_cartesian_2d(left..right, 0.0..top)?;
            chart
                .configure_mesh()
                .max_light_lines(0)
                .bold_line_style(BLACK.mix(0.08))
                .label_style(("sans-serif", 16))
                .x_labels((right - left) as usize + 1)
                .x_label_formatter(&|log| log.exp2().to_string())
                .x_desc("p95 queuing delay")
                .y_desc("Goodput")
                .draw()?;
            let [ours, cubic] = group.mean.map(|it| point(&it));
            for (label, mean, color, lines) in [
                ("aqueduct", ours, COLORS[0], 2),
                ("BBR", (0.0, 1.0), COLORS[1], -2),
                ("CUBIC", cubic, COLORS[5], -2),
            ] {
                let (x, y) = chart.backend_coord(&mean);
                area.draw(&Circle::new((x, y), 9, color.stroke_width(2)))?;
                area.draw_text(label, &font(&color, HPos::Center), (x, y + lines * LINE))?;
            }
            for (index, color) in [COLORS[0], COLORS[5]].into_iter().enumerate() {
                let dot =
                    |it: &[Ratios; 2]| Circle::new(point(&it[index]), 4, color.mix(0.6).filled());
                chart.draw_series(group.paths.iter().map(dot))?;
            }
        }
        area.present()?;
    }
    Ok(svg)
}

/// The latency of one transport, in ms.
pub(crate) struct Bar {
    pub(crate) label: &'static str,
    pub(crate) median: f64,
    pub(crate) p99: f64,
}

/// Draws each group under its heading, all on one scale.
pub(crate) fn latency(groups: &[(&str, Vec<Bar>)]) -> Outcome<String> {
    /// The x coordinate at which bars start, and the length of the longest.
    const BARS: (i32, f64) = (160, 520.0);
    /// The opacity of a bar from the median to the p99.
    const TAIL: f64 = 0.35;
    let bars = groups.iter().flat_map(|(_, bars)| bars);
    let longest = bars.map(|bar| bar.p99).fold(0.0, f64::max);
    let end = |ms: f64| BARS.0 + (ms / longest * BARS.1) as i32;
    let mut svg = String::new();
    {
        let area = SVGBackend::with_string(&mut svg, SIZE).into_drawing_area();
        area.fill(&WHITE)?;
        let title = "Encrypted echo latency at 80 ms RTT and 5% loss (shorter is better)";
        let area = area.margin(12, 0, 0, 0).titled(title, ("sans-serif", 22))?;
        let fill = |left, right, y: i32, color: RGBAColor| {
            let corners = [(left, y - 10), (right, y + 10)];
            area.draw(&Rectangle::new(corners, color.filled()))
        };
        let text_after =
            |text: &str, x: i32, y| area.draw_text(text, &font(&BLACK, HPos::Left), (x + 8, y));
        for (name, opacity, y) in [("Median", 1.0, 61), ("99th percentile", TAIL, 90)] {
            fill(590, 610, y, BLACK.mix(0.65 * opacity))?;
            text_after(name, 610, y)?;
        }
        let mut y = 0;
        for (heading, bars) in groups {
            y += 2 * LINE;
            area.draw_text(heading, &font(&BLACK, HPos::Left), (BARS.0, y))?;
            for (&Bar { label, median, p99 }, color) in bars.iter().zip(COLORS) {
                y += 29;
                area.draw_text(label, &font(&BLACK, HPos::Right), (BARS.0 - 8, y))?;
                fill(BARS.0, end(p99), y, color.mix(TAIL))?;
                fill(BARS.0, end(median), y, color.mix(1.0))?;
                let inside = (end(median) - 4, y);
                area.draw_text(&number(median, median), &font(&WHITE, HPos::Right), inside)?;
                text_after(&format!("{} ms", number(p99, p99)), end(p99), y)?;
            }
        }
        area.present()?;
    }
    Ok(svg)
}

/// One transfer: its least possible time, and the time of each transport.
pub(crate) struct Times {
    pub(crate) label: String,
    pub(crate) floor: f64,
    pub(crate) seconds: Vec<f64>,
}

/// Draws a line for each transfer, with a dot for each of the `transports`. The logarithmic scale
/// ends at `limit`, where a transfer was stopped.
pub(crate) fn transfers(transports: &[&str], rows: &[Times], limit: f64) -> Outcome<String> {
    /// The x coordinates of the scale's ends, and the y coordinate of its first line.
    const SCALE: (i32, i32, i32) = (290, 725, 62);
    const ROW: i32 = 36;
    // As in the other plots, CUBIC is light blue.
    let colors = [COLORS[0], COLORS[1], COLORS[2], COLORS[4]];
    let least = 0.8 * rows.iter().map(|it| it.floor).fold(limit, f64::min);
    let (left, right, top) = SCALE;
    let x = |seconds: f64| {
        left + ((seconds / least).log(limit / least) * f64::from(right - left)) as i32
    };
    let bottom = top + ROW * rows.len() as i32 - ROW / 2;
    let mut svg = String::new();
    {
        let area = SVGBackend::with_string(&mut svg, SIZE).into_drawing_area();
        area.fill(&WHITE)?;
        let title = "Seconds for a whole encrypted transfer (left is better)";
        let area = area.margin(12, 0, 0, 0).titled(title, ("sans-serif", 22))?;
        let line = |from, to, style: ShapeStyle| area.draw(&PathElement::new([from, to], style));
        let floor_mark = |x, y| line((x, y - 9), (x, y + 9), BLACK.stroke_width(2));
        let faint = BLACK.mix(0.1).stroke_width(1);
        for tick in [0.5, 1.0, 2.0, 5.0, 10.0, 20.0, limit] {
            let text = if tick < limit {
                format!("{tick}")
            } else {
                format!("over {tick}")
            };
            line((x(tick), top - ROW / 2), (x(tick), bottom), faint)?;
            area.draw_text(&text, &font(&BLACK, HPos::Center), (x(tick), bottom + LINE))?;
        }
        floor_mark(40, 20)?;
        area.draw_text("Floor", &font(&BLACK, HPos::Left), (52, 20))?;
        let mut legend = 125;
        for (name, color) in transports.iter().zip(colors) {
            area.draw(&Circle::new((legend, 20), 6, color.filled()))?;
            area.draw_text(name, &font(&BLACK, HPos::Left), (legend + 12, 20))?;
            legend += 45 + 7 * name.len() as i32;
        }
        for (row, y) in rows.iter().zip((top..).step_by(ROW as usize)) {
            area.draw_text(&row.label, &font(&BLACK, HPos::Right), (left - 12, y))?;
            line((left, y), (right, y), faint)?;
            floor_mark(x(row.floor), y)?;
            // Each transport has its own height, so that equal times hide no dot.
            for ((&seconds, color), dy) in row.seconds.iter().zip(colors).zip([0, -6, 6, 0]).rev() {
                area.draw(&Circle::new((x(seconds), y + dy), 6, color.filled()))?;
            }
        }
        area.present()?;
    }
    Ok(svg)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn groups_share_one_scale() {
        let group = |label, median, p99| (label, vec![Bar { label, median, p99 }]);
        let svg = latency(&[group("small", 50.0, 100.0), group("large", 100.0, 400.0)]).unwrap();
        let bars = svg.lines().filter(|it| it.starts_with("<rect x=\"160\""));
        let widths = bars.filter_map(|it| it.split_once("width=\"")?.1.split('"').next());
        assert_eq!(Vec::from_iter(widths), ["130", "65", "520", "130"]);
    }
}
