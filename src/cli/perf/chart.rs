//! Plots goodput and loaded latency over time.

use std::error::Error;

use plotters::coord::Shift;
use plotters::prelude::{
    BLACK, ChartBuilder, Color, DrawingArea, IntoDrawingArea, LineSeries, PathElement, RGBColor,
    SVGBackend, SeriesLabelPosition, WHITE,
};

use super::report::{Report, Test};

/// The line colors, from Okabe and Ito's palette for color-blind readers.
const COLORS: [RGBColor; 4] = [
    RGBColor(0, 114, 178),
    RGBColor(86, 180, 233),
    RGBColor(213, 94, 0),
    RGBColor(230, 159, 0),
];

pub(super) fn draw(report: &Report) -> Result<String, Box<dyn Error>> {
    let mut svg = String::new();
    {
        let area = SVGBackend::with_string(&mut svg, (900, 640)).into_drawing_area();
        area.fill(&WHITE)?;
        let (upper, lower) = area.split_vertically(320);
        panel(&upper, report, "Goodput (Mbit/s)", |test| {
            let times = (1..).map(|number| f64::from(number) * test.interval_s);
            times.zip(test.interval_mbps).collect()
        })?;
        panel(&lower, report, "RTT under load (ms)", |test| {
            test.pings.iter().map(|it| (it.at_s, it.rtt_ms)).collect()
        })?;
        area.present()?;
    }
    Ok(svg)
}

fn panel(
    area: &DrawingArea<SVGBackend<'_>, Shift>,
    report: &Report,
    title: &str,
    points: fn(&Test) -> Vec<(f64, f64)>,
) -> Result<(), Box<dyn Error>> {
    let all = report.tests.iter().flat_map(points);
    let (end, top) = all.fold((1.0, 0.1), |(end, top), (x, y)| (x.max(end), y.max(top)));
    let mut chart = ChartBuilder::on(area)
        .margin(12)
        .x_label_area_size(40)
        .y_label_area_size(70)
        .build_cartesian_2d(0.0..end * 1.3, 0.0..top * 1.1)?;
    chart
        .configure_mesh()
        .max_light_lines(0)
        .x_desc("Time (s)")
        .y_desc(title)
        .label_style(("sans-serif", 15))
        .draw()?;
    for (test, color) in report.tests.iter().zip(COLORS) {
        let style = color.stroke_width(2);
        chart
            .draw_series(LineSeries::new(points(test), style))?
            .label(test.name())
            .legend(move |(x, y)| PathElement::new([(x, y), (x + 16, y)], style));
    }
    chart
        .configure_series_labels()
        .position(SeriesLabelPosition::UpperRight)
        .label_font(("sans-serif", 15))
        .background_style(WHITE)
        .border_style(BLACK)
        .draw()?;
    Ok(())
}
